//! A run: consecutive segments that a catalog describes as one. Pure.

use std::fmt;

use etcd_syncer_base::etcd::ids::RaftIndex;
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_model::pipeline::VersionRange;

use super::object::{Base, Object, Segment};
use super::segment_timing::RECORDED_STEP_MAX;
use super::span::{Place, Span};

/// A run is listed before it is read or deleted, with a request for each 1,000 segments.
pub(super) const RUN_SEGMENTS_MAX: u32 = 10_000;
/// The times with 13 digits, whose names sort as their numbers do.
const ORDERED_TIMES: std::ops::Range<u64> = 1_000_000_000_000..9_999_999_999_999;

/// One segment, or several that follow each other without a gap. An `Object<Run>` has the ID of its
/// last segment, and the bytes of all.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Run {
    pub after: RaftIndex,
    /// The time of the last segment.
    pub time: Timestamp,
    pub last: RaftIndex,
    pub versions: Option<VersionRange>,
    /// The time of the first segment.
    pub first_time: Timestamp,
    pub segments: u32,
}

impl Run {
    /// The segment that would have all of the run's entries.
    pub(super) fn as_one_segment(self) -> Segment {
        Segment { after: self.after, time: self.time, last: self.last, versions: self.versions }
    }
}

impl From<Object<Segment>> for Object<Run> {
    fn from(segment: Object<Segment>) -> Self {
        let Segment { after, time, last, versions } = segment.content;
        segment.with_content(Run { after, time, last, versions, first_time: time, segments: 1 })
    }
}

impl Object<Run> {
    pub(super) fn is_folded(&self) -> bool {
        self.content.segments > 1
    }

    /// `None` if the run has several segments, whose names only a listing shows.
    pub fn segment(&self) -> Option<Object<Segment>> {
        (!self.is_folded()).then(|| self.with_content(self.content.as_one_segment()))
    }

    /// Contains the names of the run's segments.
    pub(super) fn span(&self) -> Span {
        let Run { after, last, first_time, time, .. } = self.content;
        let is_folded = self.is_folded();
        Span {
            timeline: self.timeline,
            from: Place { after, last: if is_folded { after } else { last }, time: first_time },
            until: Some(Place {
                after: if is_folded { last } else { after },
                last,
                time: Timestamp(time.0.saturating_add(1)),
            }),
        }
    }

    /// Contains the names of the segments from this run up to `last`.
    pub(super) fn span_through(&self, last: &Self) -> Span {
        Span { until: last.span().until, ..self.span() }
    }

    pub(super) fn ends_before(&self, base: Base) -> bool {
        let Run { last, time, .. } = self.content;
        last < base.index || last == base.index && time < base.time
    }

    /// True if `next` begins exactly where this run ends, and has a later time.
    pub(super) fn is_followed_by(&self, next: &Self) -> bool {
        self.timeline == next.timeline
            && self.content.last == next.content.after
            && self.content.time < next.content.first_time
            && ORDERED_TIMES.contains(&self.content.time.0)
            && ORDERED_TIMES.contains(&next.content.time.0)
    }

    /// `next` must follow this run.
    pub(super) fn extended_by(&self, next: &Self) -> Option<Self> {
        let segments = self.content.segments.saturating_add(next.content.segments);
        let is_alike = segments <= RUN_SEGMENTS_MAX
            && next.content.first_time.since(self.content.time) <= RECORDED_STEP_MAX
            && next.content.versions == self.content.versions
            && next.key == self.key;
        let mut longer = next.with_content(Run {
            after: self.content.after,
            first_time: self.content.first_time,
            segments,
            ..next.content
        });
        longer.bytes = self.bytes.saturating_add(next.bytes);
        is_alike.then_some(longer)
    }
}

impl fmt::Display for Object<Run> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.segment() {
            Some(segment) => segment.fmt(f),
            None => write!(
                f,
                "the log of timeline {} after entry {}",
                self.timeline, self.content.after
            ),
        }
    }
}

pub(super) fn count_segments<'a>(runs: impl IntoIterator<Item = &'a Object<Run>>) -> usize {
    runs.into_iter().map(|run| run.content.segments as usize).sum()
}
