//! Folds consecutive segments into runs, so that a catalog does not grow with each upload. Pure.
//!
//! A run hides nothing that a decision needs. A segment stays on its own if it lies beside a gap or
//! an overlap, contains a base's index, has a verdict, or is among the newest. A run also ends at a
//! pause, a step of the clock, and a change of the version or the key.

use std::collections::{BTreeMap, BTreeSet};

use etcd_syncer_base::etcd::ids::RaftIndex;
use etcd_syncer_base::time::Timestamp;
use itertools::Itertools as _;

use super::catalog::Catalog;
use super::object::{Object, ObjectId, Segment, Timeline};
use super::run::{Run, count_segments};
use super::span::Place;

/// So many segments at the end of each timeline are never folded.
pub(super) const UNFOLDED_SEGMENTS: usize = 64;

/// Finds the folded run that contains a segment.
pub(super) struct FoldedRuns(BTreeMap<(Timeline, Place), Object<Run>>);

impl FoldedRuns {
    pub(super) fn of(catalog: &Catalog) -> Self {
        let folded = catalog.segments.iter().filter(|run| run.is_folded());
        let by_start = folded.map(|run| ((run.timeline, run.span().from), *run));
        Self(by_start.collect())
    }

    pub(super) fn containing(&self, part: &Object<Run>) -> Option<&Object<Run>> {
        let span = part.span();
        let (_, run) = self.0.range(..=(part.timeline, span.from)).next_back()?;
        run.span().encloses(&span).then_some(run)
    }
}

/// The places in a timeline at which no run may continue.
struct Boundaries {
    base_indexes: BTreeSet<RaftIndex>,
    base_times: BTreeSet<Timestamp>,
    /// The objects that have a verdict, or are cold.
    judged: BTreeSet<ObjectId>,
}

impl Boundaries {
    fn of(catalog: &Catalog, timeline: Timeline) -> Self {
        let bases = || catalog.bases_of(timeline).map(|base| base.content);
        let with_verdict = catalog.verdicts().map(|(object, _)| object);
        Self {
            base_indexes: bases().map(|base| base.index).collect(),
            base_times: bases().map(|base| base.time).collect(),
            judged: with_verdict.chain(catalog.cold.iter().copied()).collect(),
        }
    }

    fn permit_folding(
        &self,
        previous: &Object<Run>,
        run: &Object<Run>,
        next: &Object<Run>,
    ) -> bool {
        previous.is_followed_by(run)
            && run.is_followed_by(next)
            && !self.judged.contains(&run.id())
            && !self.has_base(previous.content.time, run.content)
    }

    /// The bases of an idle primary have the same index, so only their times divide its log.
    fn has_base(&self, previous_time: Timestamp, run: Run) -> bool {
        if run.last > run.after {
            let next_base = self.base_indexes.range(run.after.next()..).next();
            next_base.is_some_and(|index| *index <= run.last)
        } else {
            let next_base = self.base_times.range(previous_time..).next();
            next_base.is_some_and(|time| *time < run.time)
        }
    }
}

impl Catalog {
    /// The tag of a run is the sum of its segments' tags, so a listing shows any overwritten one.
    pub(super) fn fold(&mut self) {
        for timeline in self.timelines() {
            let boundaries = Boundaries::of(self, timeline);
            let mut log = self.segments_of(timeline).copied().collect_vec();
            log.truncate((log.len() + 1).saturating_sub(UNFOLDED_SEGMENTS));
            let mut open: Option<Object<Run>> = None;
            let mut furthest = None;
            for (previous, run, next) in log.iter().tuple_windows() {
                // An overlapping segment may reach beyond its neighbours.
                let end = Some((previous.content.last, previous.content.time));
                furthest = furthest.max(end);
                // Segments without entries are read before that one, or not at all.
                let is_passed = run.content.after == run.content.last
                    && furthest.is_some_and(|(index, _)| index > run.content.last);
                let may_fold = (furthest == end || is_passed)
                    && boundaries.permit_folding(previous, run, next);
                open =
                    may_fold.then(|| open.and_then(|open| self.merge(&open, run)).unwrap_or(*run));
            }
        }
    }

    fn merge(&mut self, earlier: &Object<Run>, later: &Object<Run>) -> Option<Object<Run>> {
        let merged = earlier.extended_by(later)?;
        self.segments.remove(earlier);
        self.segments.remove(later);
        self.segments.insert(merged);
        let earlier_tag = self.tags.remove(&earlier.id()).unwrap_or_default();
        let tag = self.tags.entry(merged.id()).or_default();
        *tag = tag.plus(earlier_tag);
        Some(merged)
    }

    /// The segments in `listed` that belong to a folded run of this catalog which has changed. Any
    /// of them may have been overwritten.
    pub(super) fn segments_of_changed_runs(&self, listed: &Self) -> Vec<Object<Run>> {
        let folded = FoldedRuns::of(self);
        let members = listed
            .segments
            .iter()
            .filter(|run| !run.is_folded() && !self.segments.contains(run))
            .filter_map(|segment| Some((*folded.containing(segment)?, *segment)));
        let mut by_run: BTreeMap<Object<Run>, Vec<Object<Run>>> = BTreeMap::new();
        for (run, segment) in members {
            by_run.entry(run).or_default().push(segment);
        }
        by_run.retain(|run, segments| {
            let tags = segments.iter().map(|segment| listed.tag_of(segment.id()));
            tags.reduce(|sum, tag| sum.plus(tag)) != Some(self.tag_of(run.id()))
        });
        by_run.into_values().flatten().collect()
    }

    /// Like `extend`, but omits the segments that a folded run already describes.
    pub(super) fn extend_around_runs(&mut self, mut more: Self) {
        let folded = FoldedRuns::of(self);
        for run in more.segments.extract_if(.., |run| folded.containing(run).is_some()) {
            more.tags.remove(&run.id());
        }
        self.extend(more);
    }

    /// The segments of a catalog that has no folded runs.
    pub(super) fn unfolded_segments(&self) -> impl DoubleEndedIterator<Item = Object<Segment>> {
        self.segments.iter().filter_map(Object::segment)
    }

    /// How many objects the store has for this catalog.
    pub(super) fn count_objects(&self) -> usize {
        count_segments(&self.segments) + self.bases.len() + self.long_term.len() + self.notes.len()
    }
}
