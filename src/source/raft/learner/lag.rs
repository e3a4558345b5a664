//! Measures replication lag for the learner's status: the age of the oldest committed entry that is
//! not yet in the standby. Times are arguments. Pure.

use std::collections::VecDeque;
use std::time::Duration;

use etcd_syncer_base::etcd::ids::RaftIndex;
use tokio::time::Instant;

/// Records when the commit index reached each value.
#[derive(Debug, Default)]
pub(crate) struct LagClock {
    /// Commit indexes and when each was first seen; both ascending.
    commits: VecDeque<SeenCommit>,
    durable: RaftIndex,
}

#[derive(Debug)]
struct SeenCommit {
    index: RaftIndex,
    seen_at: Instant,
}

/// Updates closer together than this share one slot. That bounds the memory for a day of lag to
/// about 200 MB in theory; without lag it is a few kilobytes.
const RESOLUTION: Duration = Duration::from_millis(10);

impl LagClock {
    pub(crate) fn new(durable: RaftIndex) -> Self {
        Self { commits: VecDeque::new(), durable }
    }

    /// Records the primary's commit index.
    pub(crate) fn note(&mut self, now: Instant, commit: RaftIndex) {
        let known = self.commits.back().map_or(self.durable, |seen| seen.index);
        if commit <= known {
            return;
        }
        match self.commits.back_mut() {
            // Keep the earlier time, so that the lag is never understated.
            Some(last) if now.saturating_duration_since(last.seen_at) < RESOLUTION => {
                last.index = commit
            }
            _ => self.commits.push_back(SeenCommit { index: commit, seen_at: now }),
        }
    }

    pub(crate) fn release(&mut self, durable: RaftIndex) {
        self.durable = durable;
        let count = self.commits.partition_point(|seen| seen.index <= durable);
        self.commits.drain(..count);
    }

    /// Since when the oldest entry missing from the standby has been known to be committed.
    pub(crate) fn behind_since(&self) -> Option<Instant> {
        self.commits.front().map(|seen| seen.seen_at)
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
        assert_eq!(clock.behind_since(), Some(at(10)), "8 came within the same moment");
        clock.release(RaftIndex(8));
        assert_eq!(clock.behind_since(), Some(at(30)));
        clock.release(RaftIndex(9));
        assert_eq!(clock.behind_since(), None);
    }
}
