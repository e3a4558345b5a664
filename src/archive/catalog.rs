//! Derives from an archive's listing what can be restored, and what retention may delete. Pure.

use std::collections::BTreeSet;

use itertools::Itertools as _;

use super::object::{Base, Object, Segment, Timeline};
use super::time::Timestamp;
use crate::etcd::ids::{RaftIndex, Revision};

#[derive(Clone, Debug, Default)]
pub struct Catalog {
    pub bases: BTreeSet<Object<Base>>,
    pub segments: BTreeSet<Object<Segment>>,
    /// Names that this version does not write. They are never read or deleted.
    pub unknown: Vec<String>,
}

/// A base, and the log that follows it without a gap.
#[derive(Clone, Debug)]
pub struct Range<'a> {
    pub first: &'a Object<Base>,
    /// In log order, starting with `first`.
    pub bases: Vec<&'a Object<Base>>,
    /// In log order. Segments of two instances may overlap.
    pub segments: Vec<&'a Object<Segment>>,
    pub last: RaftIndex,
    pub until: Timestamp,
}

/// A time that cannot be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
pub struct Gap {
    pub from: Timestamp,
    pub until: Timestamp,
}

impl Range<'_> {
    #[must_use]
    pub fn from(&self) -> Timestamp {
        self.first.content.time
    }

    #[must_use]
    pub fn last_base(&self) -> &Object<Base> {
        self.bases.last().unwrap_or(&self.first)
    }

    /// No revision of the range is higher, because an entry creates at most one.
    #[must_use]
    pub fn revision_bound(&self) -> Revision {
        let base = self.last_base().content;
        Revision(
            base.revision
                .0
                .saturating_add_unsigned(base.index.distance_to(self.last)),
        )
    }
}

impl Catalog {
    pub fn add(&mut self, name: &str, bytes: u64) {
        if let Some(segment) = Object::parse(name, bytes) {
            self.segments.insert(segment);
        } else if let Some(base) = Object::parse(name, bytes) {
            self.bases.insert(base);
        } else {
            self.unknown.push(name.to_owned());
        }
    }

    #[must_use]
    pub fn timelines(&self) -> BTreeSet<Timeline> {
        let segments = self.segments.iter().map(|it| it.timeline);
        segments
            .chain(self.bases.iter().map(|it| it.timeline))
            .collect()
    }

    /// Ordered by their end.
    #[must_use]
    pub fn ranges(&self) -> Vec<Range<'_>> {
        let mut ranges: Vec<Range<'_>> = Vec::new();
        let mut segments = self.segments.iter().peekable();
        for base in &self.bases {
            let (timeline, Base { index, time, .. }) = (base.timeline, base.content);
            if let Some(range) = ranges.last_mut()
                && range.first.timeline == timeline
                && index <= range.last
            {
                range.bases.push(base);
                range.until = range.until.max(time);
                continue;
            }
            let (mut last, mut until, mut log) = (index, time, Vec::new());
            let mut candidates = BTreeSet::new();
            loop {
                let next = segments
                    .peeking_take_while(|it| (it.timeline, it.content.after) <= (timeline, last));
                candidates.extend(
                    next.filter(|it| it.timeline == timeline)
                        .map(|it| (it.content.time, it)),
                );
                // An entry that was received twice keeps its first arrival time.
                let Some((time, segment)) = candidates.pop_first() else {
                    break;
                };
                if segment.content.last >= last {
                    (last, until) = (segment.content.last, until.max(time));
                    log.push(segment);
                }
            }
            ranges.push(Range {
                first: base,
                bases: vec![base],
                segments: log,
                last,
                until,
            });
        }
        ranges.sort_by_key(|it| it.until);
        ranges
    }

    /// The segments that are newer than every restorable state, and that no base leads to.
    pub fn stranded(&self, newest: Option<&Range<'_>>) -> impl Iterator<Item = &Object<Segment>> {
        let end = newest.map(|it| (it.first.timeline, it.last, it.until));
        self.segments.iter().filter(move |it| match end {
            Some((timeline, last, _)) if timeline == it.timeline => it.content.after > last,
            Some((_, _, until)) => it.content.time > until,
            None => true,
        })
    }

    #[must_use]
    pub fn gaps(&self) -> Vec<Gap> {
        let ranges = self.ranges();
        let end = self.stranded(ranges.last()).map(|it| it.content.time).max();
        let spans = ranges.iter().map(|it| (it.from(), it.until)).sorted();
        let (mut gaps, mut covered) = (Vec::new(), None);
        for (start, end) in spans.chain(end.map(|it| (it, it))) {
            let from = covered.filter(|it| *it < start);
            gaps.extend(from.map(|from| Gap { from, until: start }));
            covered = covered.max(Some(end));
        }
        gaps
    }

    /// The objects that are needed neither for a time from `since` on, nor for the newest state.
    #[must_use]
    pub fn expired(&self, since: Timestamp) -> Self {
        let mut old = self.clone();
        old.unknown.clear();
        old.bases.retain(|it| it.content.time < since);
        old.segments.retain(|it| it.content.time < since);
        let ranges = self.ranges();
        let since = ranges.last().map_or(since, |it| it.until.min(since));
        for range in ranges.iter().filter(|it| it.until >= since) {
            let first = range.bases.iter().rfind(|it| it.content.time <= since);
            let first = first.unwrap_or(&range.first).content;
            for base in range.bases.iter().filter(|it| it.content >= first) {
                old.bases.remove(*base);
            }
            for segment in &range.segments {
                if (segment.content.last, segment.content.time) > (first.index, first.time) {
                    old.segments.remove(*segment);
                }
            }
        }
        old
    }
}
