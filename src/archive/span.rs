//! A part of a timeline's log, as a range of the names of its segments. Pure.

use std::cmp::Ordering;
use std::fmt;

use etcd_syncer_base::etcd::ids::RaftIndex;
use etcd_syncer_base::time::Timestamp;

use super::object::{Object, Segment, Timeline};

/// The start of a segment's name. Sorts as that text does, which is the order of a listing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Place {
    pub(super) after: RaftIndex,
    pub(super) last: RaftIndex,
    pub(super) time: Timestamp,
}

impl Place {
    pub(super) fn of(segment: Segment) -> Self {
        Self { after: segment.after, last: segment.last, time: segment.time }
    }
}

impl Ord for Place {
    fn cmp(&self, other: &Self) -> Ordering {
        // Unlike the indexes, the time has no fixed width.
        let by_time = || self.time.0.to_string().cmp(&other.time.0.to_string());
        let by_indexes = (self.after, self.last).cmp(&(other.after, other.last));
        by_indexes.then_with(by_time)
    }
}

impl PartialOrd for Place {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let after = self.after.0;
        let last = self.last.0;
        write!(f, "{after:016}-{last:016}-{}", self.time.0)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Span {
    pub(super) timeline: Timeline,
    pub(super) from: Place,
    /// Exclusive. `None` reaches to the end of the log.
    pub(super) until: Option<Place>,
}

impl Span {
    pub(super) fn whole(timeline: Timeline) -> Self {
        Self::after_index(timeline, RaftIndex(0))
    }

    /// The segments that begin after `index` or later.
    pub(super) fn after_index(timeline: Timeline, index: RaftIndex) -> Self {
        let from = Place { after: index, last: RaftIndex(0), time: Timestamp(0) };
        Self { timeline, from, until: None }
    }

    pub(super) fn contains(&self, segment: &Object<Segment>) -> bool {
        let place = Place::of(segment.content);
        segment.timeline == self.timeline
            && self.from <= place
            && self.until.is_none_or(|until| place < until)
    }

    pub(super) fn encloses(&self, other: &Self) -> bool {
        let ends_within = |until| other.until.is_some_and(|end| end <= until);
        other.timeline == self.timeline
            && self.from <= other.from
            && self.until.is_none_or(ends_within)
    }

    pub(super) fn overlaps(&self, other: &Self) -> bool {
        other.timeline == self.timeline
            && self.until.is_none_or(|until| other.from < until)
            && other.until.is_none_or(|until| self.from < until)
    }

    /// The parts of this span around `omitted`, which must be in order.
    pub(super) fn around(self, omitted: impl IntoIterator<Item = Self>) -> Vec<Self> {
        let mut parts = Vec::new();
        let mut from = self.from;
        for span in omitted {
            let until = Some(span.from);
            parts.push(Self { from, until, ..self });
            let Some(end) = span.until else {
                return parts;
            };
            from = end;
        }
        parts.push(Self { from, ..self });
        parts
    }
}
