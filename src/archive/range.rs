//! Joins bases and segments into the ranges that can be restored. Pure.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use etcd_syncer_base::etcd::ids::{ClusterId, RaftIndex, Revision};
use etcd_syncer_base::time::Timestamp;
use itertools::Itertools as _;

use super::catalog::Catalog;
use super::object::{Base, Object, ObjectId, Timeline};
use super::run::Run;

/// How far a running cluster is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head {
    pub cluster: ClusterId,
    pub index: RaftIndex,
    pub revision: Revision,
}

/// A base, and the log that follows it without a gap.
#[derive(Clone, Debug)]
pub struct Range<'a> {
    pub first: &'a Object<Base>,
    /// In log order, starting with `first`.
    pub bases: Vec<&'a Object<Base>>,
    /// In log order. Segments of two instances may overlap.
    pub segments: Vec<&'a Object<Run>>,
    pub last: RaftIndex,
    /// What the clock showed at the end of the range.
    pub until: Timestamp,
}

impl<'a> Range<'a> {
    pub fn timeline(&self) -> Timeline {
        self.first.timeline
    }

    /// What the clock showed at the start of the range. That is before the first base was taken if
    /// the log had already reached its index.
    pub(super) fn start_time(&self) -> Timestamp {
        let of_base = self.first.content.time;
        let first = self.segments.first();
        let first = first.and_then(|run| first_time_after(run, self.first.content.index));
        first.map_or(of_base, |time| time.min(of_base))
    }

    /// Every time from this one to `until` is in the range, even if the clock was set back.
    pub fn from(&self) -> Timestamp {
        if self.start_time() <= self.until {
            return self.start_time();
        }
        let times = self.segments.iter().map(|run| run.content.first_time);
        times.min().unwrap_or(self.until)
    }

    /// The single state of a base without a log.
    pub(super) fn of_base(base: &'a Object<Base>) -> Self {
        Self {
            first: base,
            bases: vec![base],
            segments: Vec::new(),
            last: base.content.index,
            until: base.content.time,
        }
    }

    pub fn last_base(&self) -> &'a Object<Base> {
        self.bases.last().unwrap_or(&self.first)
    }

    /// No revision of the range is higher, because an entry creates at most one.
    pub fn revision_bound(&self) -> Revision {
        let base = self.last_base().content;
        let entries = base.index.distance_to(self.last);
        Revision(base.revision.0.saturating_add_unsigned(entries))
    }

    /// The range reaches at least this revision.
    pub fn certain_revision(&self) -> Revision {
        if self.timeline().is_watch() {
            self.revision_bound()
        } else {
            self.last_base().content.revision
        }
    }

    /// `Less` unless the range has everything that its cluster had at `head`.
    pub fn compare_with(&self, head: Head) -> Ordering {
        if self.timeline().is_watch() {
            self.revision_bound().cmp(&head.revision)
        } else {
            self.last.cmp(&head.index)
        }
    }

    fn append(&mut self, segment: &'a Object<Run>) {
        let time = segment.content.time;
        let first_time = first_time_after(segment, self.last).unwrap_or(time);
        self.until = if self.segments.is_empty() || first_time.is_step_back_from(self.until) {
            time
        } else {
            time.max(self.until)
        };
        self.last = segment.content.last;
        self.segments.push(segment);
    }
}

/// The time of the run's first segment that a log needs which has reached `index`. `None` if that
/// segment lies somewhere within the run.
pub(super) fn first_time_after(run: &Object<Run>, index: RaftIndex) -> Option<Timestamp> {
    (!run.is_folded() || run.content.after >= index).then_some(run.content.first_time)
}

/// A segment that continues the log. The least one is read first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Candidate<'a> {
    is_unusable: bool,
    /// A segment without new entries precedes the next entry, whatever the clock showed.
    adds_entries: bool,
    /// An entry that was received twice keeps its first arrival time.
    time: Timestamp,
    segment: &'a Object<Run>,
}

impl Catalog {
    /// The ranges that a command attempts to read, oldest first. They include the objects that an
    /// instance could not read, because another option or version may succeed. A doubted base is
    /// included only if no other base leads to its state.
    pub fn ranges(&self) -> Vec<Range<'_>> {
        let mut ranges = join(self.bases.iter(), self.segments.iter(), &self.unusable());
        for range in &mut ranges {
            let first = range.first;
            range.bases.retain(|base| *base == first || !self.is_doubted(base.id()));
        }
        self.in_order(ranges)
    }

    /// The ranges that are reported as restorable, oldest first.
    pub fn usable_ranges(&self) -> Vec<Range<'_>> {
        self.ranges_without(&self.unusable())
    }

    pub(super) fn ranges_without(&self, unusable: &BTreeSet<ObjectId>) -> Vec<Range<'_>> {
        let bases = self.bases.iter().filter(|base| !unusable.contains(&base.id()));
        let segments = self.segments.iter().filter(|segment| !unusable.contains(&segment.id()));
        self.in_order(join(bases, segments, unusable))
    }

    pub(super) fn last_usable_range(&self, timeline: Timeline) -> Option<Range<'_>> {
        let mut ranges = self.usable_ranges().into_iter();
        ranges.rfind(|range| range.timeline() == timeline)
    }

    /// True if the range's timeline has no later entry.
    pub(super) fn reaches_end_of_log(&self, range: &Range<'_>) -> bool {
        let mut log = self.segments_of(range.timeline());
        log.all(|segment| segment.content.last <= range.last)
    }

    /// Sorts by revision within a group, and by links between groups. The clock orders only the
    /// groups that have no link between them, and timelines that start at the same revision.
    fn in_order<'a>(&self, mut ranges: Vec<Range<'a>>) -> Vec<Range<'a>> {
        let ends: BTreeMap<Timeline, Timestamp> =
            ranges.iter().map(|range| (range.timeline(), range.until)).collect();
        ranges.sort_by_cached_key(|range| {
            let ancestry = self.ancestry(range.timeline());
            let end = ancestry.iter().filter_map(|timeline| ends.get(timeline)).max();
            let lineage = self.lineage(range.timeline());
            let revision = range.first.content.revision;
            let first_base = self.first_base_of(range.timeline());
            let began = first_base.map(|base| base.time);
            (end, lineage.len(), lineage[0], revision, began)
        });
        ranges
    }
}

/// Both arguments, and the result, are sorted by timeline and index.
fn join<'a>(
    bases: impl Iterator<Item = &'a Object<Base>>,
    segments: impl Iterator<Item = &'a Object<Run>>,
    unusable: &BTreeSet<ObjectId>,
) -> Vec<Range<'a>> {
    let mut ranges: Vec<Range<'_>> = Vec::new();
    let mut segments = segments.peekable();
    for base in bases {
        if let Some(range) = ranges.last_mut()
            && range.timeline() == base.timeline
            && base.content.index <= range.last
        {
            range.bases.push(base);
            continue;
        }
        let mut range = Range::of_base(base);
        let mut candidates = BTreeSet::new();
        loop {
            let adjacent = segments.peeking_take_while(|segment| {
                (segment.timeline, segment.content.after) <= (base.timeline, range.last)
            });
            let adjacent = adjacent.filter(|segment| segment.timeline == base.timeline);
            candidates.extend(adjacent.map(|segment| Candidate {
                is_unusable: unusable.contains(&segment.id()),
                adds_entries: segment.content.last > range.last,
                time: segment.content.first_time,
                segment,
            }));
            let Some(next) = candidates.pop_first() else {
                break;
            };
            let last = next.segment.content.last;
            let adds_time = !next.adds_entries || next.time >= range.until;
            if last > range.last || last == range.last && adds_time && !next.is_unusable {
                range.append(next.segment);
            }
        }
        ranges.push(range);
    }
    for range in &mut ranges {
        let base = range.last_base().content;
        if base.index == range.last {
            range.until = range.until.max(base.time);
        }
    }
    ranges
}
