//! How long a member is left without answers after its snapshot failed. Pure; the time is an
//! argument.
//!
//! A leader sends its whole database again with the next heartbeat that is answered, a tenth of a
//! second later. Without answers it does not, and counts us as inactive. So after each failure the
//! member gets no answers for a while, twice as long as the last time.
//!
//! # Source
//! raft v3.7.0 `raft.go` stepLeader, MsgSnapStatus and MsgHeartbeatResp.

use std::time::{Duration, Instant};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Pause {
    pub(super) since: Instant,
    pub(super) until: Instant,
}

/// The pauses of one member, as long as its snapshots fail.
#[derive(Debug, Default)]
pub(super) struct Pauses {
    failures: u32,
    last: Option<Pause>,
}

impl Pauses {
    /// Begins a pause of `min` after the first failure, and of `max` at most.
    pub(super) fn begin(&mut self, now: Instant, min: Duration, max: Duration) -> Pause {
        let doublings = self.failures.min(20);
        self.failures = self.failures.saturating_add(1);
        let pause = Pause {
            since: now,
            until: now + min.saturating_mul(1 << doublings).min(max),
        };
        self.last = Some(pause);
        pause
    }

    /// A snapshot was installed.
    pub(super) fn reset(&mut self) {
        *self = Self::default();
    }

    pub(super) fn current(&self, now: Instant) -> Option<Pause> {
        self.last.filter(|pause| now < pause.until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIN: Duration = Duration::from_secs(5);
    const MAX: Duration = Duration::from_secs(60);

    #[test]
    fn pauses_double_up_to_a_limit_and_start_over_after_a_success() {
        let start = Instant::now();
        let mut pauses = Pauses::default();
        let mut waits = |count: usize| -> Vec<u64> {
            (0..count)
                .map(|_| (pauses.begin(start, MIN, MAX).until - start).as_secs())
                .collect()
        };
        assert_eq!(waits(40)[..6], [5, 10, 20, 40, 60, 60]);
        pauses.reset();
        assert_eq!(pauses.current(start), None);
        let pause = pauses.begin(start, MIN, MAX);
        assert_eq!(pause.until, start + MIN);
        assert_eq!(pauses.current(start + MIN / 2), Some(pause));
        assert_eq!(pauses.current(start + MIN), None);
    }
}
