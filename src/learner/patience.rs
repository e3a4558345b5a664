//! How long a leader may wait for the answer to its snapshot. Pure; times are arguments.
//!
//! While it waits, a leader keeps its whole log in memory. So a wait ends soon when the standby
//! takes nothing, and when the log may have grown by more than the leader can afford. That is an
//! estimate, as a leader that waits sends nothing else. The snapshot is installed all the same, and
//! if the log no longer reaches back to it by then, the next one differs by less.

use std::time::Duration;

use crate::peer::snapshot::Cancelled;

/// Long enough for the standby to elect a leader or to reconnect.
const STUCK_MAX: Duration = Duration::from_secs(3);

/// A leader may keep this much log for us, or a quarter of its database if that is more.
const KEPT_BYTES_MIN: u64 = 256 << 20;

/// The lowest write rate that is assumed; at the start there is no measurement.
const BYTES_PER_SECOND_MIN: u64 = 1 << 20;

/// A leader's wait so far.
#[derive(Clone, Copy, Debug)]
pub(super) struct LeaderWait {
    pub(super) lasted: Duration,
    pub(super) database_bytes: u64,
    /// Its heartbeats are answered meanwhile, unless the standby is stuck.
    pub(super) is_answered: bool,
}

/// Why the wait must end now, if it must. `stuck`: for how long the standby has taken nothing.
pub(super) fn end(
    wait: LeaderWait,
    stuck: Option<Duration>,
    bytes_per_second: u64,
) -> Option<Cancelled> {
    if stuck.is_some_and(|stuck| stuck >= STUCK_MAX) {
        return Some(Cancelled::StandbyStuck);
    }
    let kept = bytes_per_second
        .max(BYTES_PER_SECOND_MIN)
        .saturating_mul(wait.lasted.as_secs());
    let too_much = kept > KEPT_BYTES_MIN.max(wait.database_bytes / 4);
    (too_much && !wait.is_answered).then_some(Cancelled::TooLong)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wait(seconds: u64, database_bytes: u64) -> LeaderWait {
        LeaderWait {
            lasted: Duration::from_secs(seconds),
            database_bytes,
            is_answered: false,
        }
    }

    #[test]
    fn a_standby_that_takes_nothing_ends_it_within_seconds() {
        for (stuck, ends) in [(None, false), (Some(2), false), (Some(3), true)] {
            let stuck = stuck.map(Duration::from_secs);
            let end = end(wait(5, 0), stuck, 0);
            assert_eq!(end, ends.then_some(Cancelled::StandbyStuck), "{stuck:?}");
        }
    }

    #[test]
    fn the_more_a_primary_writes_the_sooner_it_ends() {
        let (mib, gib) = (1_u64 << 20, 1_u64 << 30);
        for (seconds, database, rate, ends) in [
            (256, 0, 0, false),
            (257, 0, 0, true),
            (25, 0, 10 * mib, false),
            (26, 0, 10 * mib, true),
            (200, 8 * gib, 10 * mib, false),
            (205, 8 * gib, 10 * mib, true),
        ] {
            let end = end(wait(seconds, database), None, rate);
            assert_eq!(end, ends.then_some(Cancelled::TooLong), "{seconds} {rate}");
        }
        let answered = LeaderWait {
            is_answered: true,
            ..wait(10_000, 0)
        };
        assert_eq!(end(answered, None, 0), None);
    }
}
