//! Judges from the store's new segments whether another instance records the primary. The
//! instances' lock cannot show this, because the lock is unavailable without a standby. Pure.

use std::time::Duration;

use tokio::time::Instant;

use crate::object::Timeline;
use crate::range::Head;
use crate::segment_timing::SEGMENT_STEP_MAX;

/// After a write, the recording instance has this long to store a segment. This includes the time
/// that the instance needs to change its feed.
const WRITE_STORED_WITHIN: Duration = Duration::from_secs(12);

/// A new segment of another process, with the time at which a listing showed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SeenSegment {
    pub(super) timeline: Timeline,
    pub(super) at: Instant,
}

/// The evidence about other instances that was collected since the primary began to respond.
#[derive(Clone, Copy, Debug)]
pub(super) struct OtherInstances {
    /// The primary's position at the last poll.
    pub(super) head: Head,
    pub(super) responds_since: Instant,
    seen: Option<SeenSegment>,
    /// The time by which another instance must store its next segment.
    due: Instant,
    /// True once a listing of all timelines has shown that the due segment is missing, or if the
    /// store has been unavailable since the process started.
    pub(super) is_recorder_missing: bool,
}

impl OtherInstances {
    /// Starts the observation. `has_recent_segment` is true if the archive has a recent segment of
    /// this cluster, which gives the other instance more time.
    pub(super) fn new(head: Head, has_recent_segment: bool, now: Instant) -> Self {
        Self {
            head,
            responds_since: now,
            seen: None,
            due: now + if has_recent_segment { SEGMENT_STEP_MAX } else { WRITE_STORED_WITHIN },
            is_recorder_missing: false,
        }
    }

    /// Updates the deadline after a poll: a new segment extends it, and a write that is not stored
    /// yet shortens it.
    ///
    /// `head` must be read after the listing, so that a later write is in no listed segment.
    /// `is_stored` is true if a listed segment reaches `head`.
    pub(super) fn observe(
        &mut self,
        seen: Option<SeenSegment>,
        head: Head,
        is_stored: bool,
        now: Instant,
    ) {
        let mut has_write = !is_stored;
        if seen.is_some() && seen != self.seen {
            self.seen = seen;
            self.due = now + SEGMENT_STEP_MAX;
            self.is_recorder_missing = false;
        } else {
            // A changed revision counts as a write even if it seems to be stored, because a segment
            // of an earlier history may reach any revision.
            has_write |= head.revision != self.head.revision;
        }
        if has_write {
            self.due = self.due.min(now + WRITE_STORED_WITHIN);
        }
        self.head = head;
    }

    pub(super) fn is_overdue(&self, now: Instant) -> bool {
        now >= self.due
    }

    /// Returns the timeline that another instance records.
    pub(super) fn recorded(&self) -> Option<Timeline> {
        let seen = self.seen.filter(|_| !self.is_recorder_missing);
        seen.map(|seen| seen.timeline)
    }
}

#[cfg(test)]
mod tests {
    use etcd_syncer_base::etcd::ids::{ClusterId, RaftIndex, Revision};

    use super::*;

    fn head(revision: i64) -> Head {
        Head { cluster: ClusterId(1), index: RaftIndex(0), revision: Revision(revision) }
    }

    #[test]
    fn a_segment_is_due_soon_after_a_write_and_later_while_the_primary_is_idle() {
        let start = Instant::now();
        let after = |seconds| start + Duration::from_secs(seconds);
        let seen = Some(SeenSegment { timeline: Timeline::of_watch(ClusterId(1), 1), at: start });
        let mut others = OtherInstances::new(head(1), false, start);
        assert!(others.is_overdue(after(12)));
        others.observe(seen, head(2), true, start);
        others.observe(seen, head(2), true, after(10));
        assert!(!others.is_overdue(after(44)) && others.is_overdue(after(45)));
        others.observe(seen, head(3), true, after(20));
        others.observe(seen, head(4), true, after(25));
        assert!(!others.is_overdue(after(31)) && others.is_overdue(after(32)));
    }

    #[test]
    fn a_write_from_before_the_first_observation_is_due_soon() {
        let start = Instant::now();
        let mut others = OtherInstances::new(head(5), true, start);
        others.observe(None, head(5), true, start);
        assert!(!others.is_overdue(start + WRITE_STORED_WITHIN));
        others.observe(None, head(5), false, start);
        assert!(others.is_overdue(start + WRITE_STORED_WITHIN));
    }
}
