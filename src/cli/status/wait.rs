//! Decides when `status --wait` says what it is waiting for. Pure.

use std::time::Duration;

use etcd_syncer_base::text::Message;
use tokio::time::Instant;

pub(super) const POLL_EVERY: Duration = Duration::from_millis(500);
/// A short wait needs no explanation.
const FIRST_AFTER: Duration = Duration::from_secs(2);
const REPEAT_EVERY: Duration = Duration::from_secs(15);

#[derive(Default)]
pub(super) struct Reporter {
    due: Option<Instant>,
}

impl Reporter {
    /// The text to print now, if any.
    pub(super) fn line(&mut self, reason: Message, now: Instant) -> Option<String> {
        if now < *self.due.get_or_insert(now + FIRST_AFTER) {
            return None;
        }
        self.due = Some(now + REPEAT_EVERY);
        Some(format!("Still waiting: {}", reason.with_hint_lines()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reason_is_reported_soon_and_then_at_intervals() {
        let start = Instant::now();
        let mut reporter = Reporter::default();
        let reported = (0..40).filter(|seconds| {
            let now = start + Duration::from_secs(*seconds);
            reporter.line("no leader".into(), now).is_some()
        });
        assert_eq!(Vec::from_iter(reported), [2, 17, 32]);
    }
}
