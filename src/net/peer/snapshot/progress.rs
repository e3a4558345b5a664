//! The phases, cancellation reasons and rate of a snapshot transfer, as shown by status. The time
//! is an argument. Pure.

use std::time::Duration;

use etcd_syncer_base::etcd::ids::{MemberId, RaftIndex, Term};
use etcd_syncer_base::text::Message;
use tokio::time::Instant;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotOffer {
    /// The leader that sends the snapshot; `term` is its current term.
    pub from: MemberId,
    pub term: Term,
    /// The last entry that the snapshot covers; `snapshot_term` is the term of that entry.
    pub index: RaftIndex,
    pub snapshot_term: Term,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransferProgress {
    pub offer: SnapshotOffer,
    /// Bytes of the database received so far. The leader does not send the total size.
    pub bytes: u64,
    /// The receive rate over about the last second.
    pub bytes_per_second: u64,
    pub began: Instant,
    pub phase: TransferPhase,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransferPhase {
    Receiving,
    /// Fully spooled, and not yet installed.
    Held,
    Installed,
    Cancelled(Cancelled),
    Failed {
        why: Message,
    },
}

/// Why a leader's snapshot request ended without a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Cancelled {
    /// The new leader's log may still contain the entries that the learner needs.
    #[error("term {0} has started")]
    NewerTerm(Term),
    /// A leader sends a second snapshot only after abandoning the first.
    #[error("the leader sent another snapshot")]
    Replaced,
    /// The leader may still be running.
    #[error("the leader's connection was closed")]
    Disconnected,
    /// Also used when this instance shuts down.
    #[error("the leader is no longer a member")]
    Gone,
    /// The standby accepts no writes, so the leader would retain its log in vain.
    #[error("the standby is not accepting writes")]
    StandbyStuck,
    #[error(
        "the snapshot is taking too long, and the leader keeps its whole log in memory meanwhile"
    )]
    TooLong,
    /// The primary's writes would have to wait for the installation.
    #[error("the primary counts this member as a voter")]
    Voter,
}

/// Measures a byte rate over windows of about a second.
#[derive(Debug)]
pub(crate) struct RateMeter {
    since: Instant,
    bytes: u64,
    rate: u64,
}

const WINDOW: Duration = Duration::from_secs(1);

impl RateMeter {
    pub(crate) fn new(now: Instant) -> Self {
        Self { since: now, bytes: 0, rate: 0 }
    }

    /// Adds `bytes`, and returns the rate of the last full window, or of the first window so far.
    pub(crate) fn note(&mut self, now: Instant, bytes: u64) -> u64 {
        self.bytes = self.bytes.saturating_add(bytes);
        let elapsed = now.saturating_duration_since(self.since);
        let millis = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX).max(1);
        let rate = self.bytes.saturating_mul(1000) / millis;
        if elapsed >= WINDOW {
            *self = Self { since: now, bytes: 0, rate };
        } else if self.rate == 0 {
            return rate;
        }
        self.rate
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_covers_the_last_full_window() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let mut meter = RateMeter::new(start);
        assert_eq!(meter.note(at(500), 1_000), 2_000);
        assert_eq!(meter.note(at(1000), 1_000), 2_000);
        assert_eq!(meter.note(at(1500), 10_000), 2_000);
        assert_eq!(meter.note(at(2000), 10_000), 20_000);
        assert_eq!(meter.note(at(4000), 2_000), 1_000);
    }
}
