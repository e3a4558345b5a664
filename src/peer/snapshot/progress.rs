//! The progress of a snapshot transfer. Pure; the time is an argument.

use std::time::{Duration, Instant};

use crate::etcd::ids::{MemberId, RaftIndex, Term};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Offer {
    /// The leader, and its term.
    pub from: MemberId,
    pub term: Term,
    /// The last entry that the snapshot covers, and its term.
    pub index: RaftIndex,
    pub snapshot_term: Term,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransferProgress {
    pub offer: Offer,
    /// Bytes of the database received so far. Its size is not transmitted.
    pub bytes: u64,
    /// Bytes of the database in the last second or so.
    pub bytes_per_second: u64,
    pub began: Instant,
    pub phase: TransferPhase,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransferPhase {
    Receiving,
    /// Fully spooled, and not installed yet.
    Held,
    Installed,
    Cancelled(Cancelled),
    Failed {
        why: String,
    },
}

/// Why a leader's request ended without an answer of ours.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Cancelled {
    /// A newer leader's log may hold the entries we lack.
    #[error("term {0} has begun")]
    NewerTerm(Term),
    /// A leader sends a second snapshot only after giving up on the first.
    #[error("the leader sent another one")]
    Replaced,
    /// The leader may still be alive.
    #[error("the leader's connection was closed")]
    Disconnected,
    /// Also used when this process stops.
    #[error("the leader is no longer a member")]
    Gone,
    /// Waiting would make the leader keep its log for nothing.
    #[error("the standby takes nothing")]
    StandbyStuck,
    #[error("it takes long, and the leader keeps its whole log in memory meanwhile")]
    TooLong,
    /// The leader's writes would wait for us too.
    #[error("the primary counts this member as a voter")]
    Voter,
}

/// Measures a rate over about a second.
#[derive(Debug)]
pub(crate) struct Meter {
    since: Instant,
    bytes: u64,
    rate: u64,
}

const WINDOW: Duration = Duration::from_secs(1);

impl Meter {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            since: now,
            bytes: 0,
            rate: 0,
        }
    }

    /// Returns the rate of the last full window, or of the first one so far.
    pub(crate) fn note(&mut self, now: Instant, bytes: u64) -> u64 {
        self.bytes = self.bytes.saturating_add(bytes);
        let elapsed = now.saturating_duration_since(self.since);
        let millis = u64::try_from(elapsed.as_millis())
            .unwrap_or(u64::MAX)
            .max(1);
        let rate = self.bytes.saturating_mul(1000) / millis;
        if elapsed >= WINDOW {
            *self = Self {
                since: now,
                bytes: 0,
                rate,
            };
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
    fn the_rate_is_that_of_the_last_second() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let mut meter = Meter::new(start);
        assert_eq!(meter.note(at(500), 1_000), 2_000);
        assert_eq!(meter.note(at(1000), 1_000), 2_000);
        assert_eq!(meter.note(at(1500), 10_000), 2_000);
        assert_eq!(meter.note(at(2000), 10_000), 20_000);
        assert_eq!(meter.note(at(4000), 2_000), 1_000);
    }
}
