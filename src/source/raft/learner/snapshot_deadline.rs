//! Decides when the learner cancels an open snapshot request. Times are arguments. Pure.
//!
//! A leader does not compact its in-memory log while its snapshot request is open. So the request
//! is cancelled soon after the standby stops accepting writes, or when the log may have outgrown a
//! budget. The growth is an estimate, because the leader sends no entries meanwhile. The snapshot
//! is still installed. If the leader has compacted past it by then, it sends another snapshot, with
//! fewer differences to write.
//!
//! # Source
//! etcd 3.7.1 `server/etcdserver/server.go` compactRaftLog (`inflightSnapshots`).

use std::time::Duration;

use etcd_syncer_net::peer::snapshot::Cancelled;

/// Long enough for the standby to elect a leader or to reconnect.
const STUCK_MAX: Duration = Duration::from_secs(3);

/// The budget for the leader's log growth is this, or a quarter of its database if that is larger.
const KEPT_BYTES_MIN: u64 = 256 << 20;

/// The minimum assumed write rate, because there is no measurement at start-up.
const BYTES_PER_SECOND_MIN: u64 = 1 << 20;

/// The state of an open snapshot request.
#[derive(Clone, Copy, Debug)]
pub(super) struct OpenSnapshotRequest {
    pub(super) lasted: Duration,
    pub(super) database_bytes: u64,
    /// Whether the learner responds to heartbeats meanwhile, unless the standby is stuck. The
    /// leader would then resend a cancelled snapshot immediately, so the budget does not apply.
    pub(super) is_answered: bool,
}

/// Returns the reason to cancel the request now, if any. `stuck` is how long the standby has
/// accepted no writes.
pub(super) fn cancel_reason(
    wait: OpenSnapshotRequest,
    stuck: Option<Duration>,
    bytes_per_second: u64,
) -> Option<Cancelled> {
    if stuck.is_some_and(|stuck| stuck >= STUCK_MAX) {
        return Some(Cancelled::StandbyStuck);
    }
    let retained_bytes =
        bytes_per_second.max(BYTES_PER_SECOND_MIN).saturating_mul(wait.lasted.as_secs());
    let is_over_budget = retained_bytes > KEPT_BYTES_MIN.max(wait.database_bytes / 4);
    (is_over_budget && !wait.is_answered).then_some(Cancelled::TooLong)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wait(seconds: u64, database_bytes: u64) -> OpenSnapshotRequest {
        OpenSnapshotRequest {
            lasted: Duration::from_secs(seconds),
            database_bytes,
            is_answered: false,
        }
    }

    #[test]
    fn stuck_standby_cancels_the_request_within_seconds() {
        for (stuck, ends) in [(None, false), (Some(2), false), (Some(3), true)] {
            let stuck = stuck.map(Duration::from_secs);
            let end = cancel_reason(wait(5, 0), stuck, 0);
            assert_eq!(end, ends.then_some(Cancelled::StandbyStuck), "{stuck:?}");
        }
    }

    #[test]
    fn higher_write_rate_cancels_the_request_sooner() {
        let mib = 1_u64 << 20;
        let gib = 1_u64 << 30;
        for (seconds, database, rate, ends) in [
            (256, 0, 0, false),
            (257, 0, 0, true),
            (25, 0, 10 * mib, false),
            (26, 0, 10 * mib, true),
            (200, 8 * gib, 10 * mib, false),
            (205, 8 * gib, 10 * mib, true),
        ] {
            let end = cancel_reason(wait(seconds, database), None, rate);
            assert_eq!(end, ends.then_some(Cancelled::TooLong), "{seconds} {rate}");
        }
        let answered = OpenSnapshotRequest { is_answered: true, ..wait(10_000, 0) };
        assert_eq!(cancel_reason(answered, None, 0), None);
    }
}
