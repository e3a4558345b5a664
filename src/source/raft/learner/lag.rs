//! Measures replication lag for the learner's status: the age of the oldest committed entry that is
//! not yet in the standby. Times are arguments. Pure.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use crate::etcd::ids::RaftIndex;

/// Records when the commit index reached each value.
#[derive(Debug, Default)]
pub(crate) struct LagClock {
    /// Commit indexes and when each was first seen; both ascending.
    passed: VecDeque<(RaftIndex, Instant)>,
    durable: RaftIndex,
}

/// Updates closer together than this share one slot. That bounds the memory for a day of lag to
/// about 200 MB in theory; without lag it is a few kilobytes.
const RESOLUTION: Duration = Duration::from_millis(10);

impl LagClock {
    pub(crate) fn new(durable: RaftIndex) -> Self {
        Self {
            passed: VecDeque::new(),
            durable,
        }
    }

    /// Records the primary's commit index.
    pub(crate) fn note(&mut self, now: Instant, commit: RaftIndex) {
        let known = self.passed.back().map_or(self.durable, |(index, _)| *index);
        if commit <= known {
            return;
        }
        match self.passed.back_mut() {
            // Keep the earlier time, so that the lag is never understated.
            Some((index, at)) if now.saturating_duration_since(*at) < RESOLUTION => *index = commit,
            _ => self.passed.push_back((commit, now)),
        }
    }

    pub(crate) fn release(&mut self, durable: RaftIndex) {
        self.durable = durable;
        let passed = self.passed.partition_point(|(index, _)| *index <= durable);
        self.passed.drain(..passed);
    }

    /// Since when the oldest entry missing from the standby has been known to be committed.
    pub(crate) fn behind_since(&self) -> Option<Instant> {
        self.passed.front().map(|(_, at)| *at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_is_the_age_of_the_oldest_missing_entry() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let mut clock = LagClock::new(RaftIndex(5));
        clock.note(at(0), RaftIndex(5));
        assert_eq!(clock.behind_since(), None);
        clock.note(at(10), RaftIndex(7));
        clock.note(at(15), RaftIndex(8));
        clock.note(at(30), RaftIndex(9));
        assert_eq!(clock.behind_since(), Some(at(10)));
        clock.release(RaftIndex(7));
        assert_eq!(
            clock.behind_since(),
            Some(at(10)),
            "8 came within the same moment"
        );
        clock.release(RaftIndex(8));
        assert_eq!(clock.behind_since(), Some(at(30)));
        clock.release(RaftIndex(9));
        assert_eq!(clock.behind_since(), None);
    }
}
