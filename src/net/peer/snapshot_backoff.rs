//! Exponential backoff after a failed snapshot: how long the transport withholds all responses from
//! the leader that sent it (rule H13). Times are arguments. Pure.
//!
//! After a failure, a leader resends its whole database at the next heartbeat response, 100 ms
//! later. Without responses it marks the learner inactive and sends no snapshot. The backoff
//! doubles with each consecutive failure.
//!
//! # Source
//! raft v3.7.0 `raft.go` stepLeader, MsgSnapStatus and MsgHeartbeatResp.

use std::time::Duration;

use tokio::time::Instant;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BackoffPeriod {
    pub(super) since: Instant,
    pub(super) until: Instant,
}

/// The backoff state of one member.
#[derive(Debug, Default)]
pub(super) struct SnapshotBackoff {
    failures: u32,
    last: Option<BackoffPeriod>,
}

impl SnapshotBackoff {
    /// Starts a backoff period: `min` after the first failure, doubling up to `max`.
    pub(super) fn begin(&mut self, now: Instant, min: Duration, max: Duration) -> BackoffPeriod {
        let doublings = self.failures.min(20);
        self.failures = self.failures.saturating_add(1);
        let pause =
            BackoffPeriod { since: now, until: now + min.saturating_mul(1 << doublings).min(max) };
        self.last = Some(pause);
        pause
    }

    /// Call after a snapshot was installed.
    pub(super) fn reset(&mut self) {
        *self = Self::default();
    }

    pub(super) fn current(&self, now: Instant) -> Option<BackoffPeriod> {
        self.last.filter(|pause| now < pause.until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIN: Duration = Duration::from_secs(5);
    const MAX: Duration = Duration::from_secs(60);

    #[test]
    fn backoff_doubles_up_to_the_limit_and_resets_on_success() {
        let start = Instant::now();
        let mut pauses = SnapshotBackoff::default();
        let mut waits = |count: usize| -> Vec<u64> {
            (0..count).map(|_| (pauses.begin(start, MIN, MAX).until - start).as_secs()).collect()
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
