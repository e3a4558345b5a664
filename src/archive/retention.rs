//! Decides which objects an instance may delete. Pure.
//!
//! An instance deletes only from its own history. Age counts only the time in which segments were
//! written, so neither downtime nor a step of the clock expires anything.

use std::collections::BTreeSet;
use std::time::Duration;

use etcd_syncer_base::time::Timestamp;
use itertools::Itertools as _;

use super::catalog::Catalog;
use super::note::{Link, Note, Origin, Relation};
use super::object::{Base, Object, Timeline};
use super::range::Range;
use crate::segment_timing::RECORDED_STEP_MAX;

/// How long the instance of a restored cluster keeps the original cluster's objects. The restore
/// may be only a test: if the original archives more writes in this time, it keeps its objects.
const KEEP_ORIGINAL_AFTER_RESTORE: Duration = Duration::from_secs(24 * 3600);

#[derive(Clone, Copy, Debug)]
pub(super) struct Retention {
    pub(super) period: Duration,
    pub(super) now: Timestamp,
    /// How long the instance has been unable to upload, by its monotonic clock. This time counts,
    /// so that a full store gains space.
    pub(super) stalled_for: Duration,
}

/// The state after some of a range's segments.
#[derive(Clone, Copy)]
struct Point<'r, 'a> {
    range: &'r Range<'a>,
    segments: usize,
}

/// The oldest state that must stay restorable.
struct Horizon<'r, 'a> {
    point: Point<'r, 'a>,
    /// The timelines that have a later state, or this one.
    needed: BTreeSet<Timeline>,
}

impl Point<'_, '_> {
    fn time(&self) -> Timestamp {
        let last = self.range.segments[..self.segments].last();
        last.map_or(self.range.start_time(), |segment| segment.content.time)
    }

    /// The base from which the state is restored.
    fn base(&self) -> Base {
        let index = self.range.index_after(self.segments);
        let mut bases = self.range.bases.iter();
        let base = bases.rfind(|base| base.content.index <= index);
        base.unwrap_or(&self.range.first).content
    }
}

impl Retention {
    /// Finds the newest state whose age has reached the retention. `points` has the newest first.
    fn horizon<'r, 'a: 'r>(
        &self,
        points: impl Iterator<Item = Point<'r, 'a>>,
    ) -> Option<Horizon<'r, 'a>> {
        let mut age = self.stalled_for;
        let mut later = self.now.minus(self.stalled_for);
        let mut needed = BTreeSet::new();
        for point in points {
            needed.insert(point.range.timeline());
            let step = later.since(point.time());
            if step <= RECORDED_STEP_MAX {
                age += step;
            }
            if age >= self.period {
                return Some(Horizon { point, needed });
            }
            later = point.time();
        }
        None
    }
}

/// The states of a group, the newest first. Its timelines are interleaved, so that a time counts
/// once although two of them have recorded it.
fn points_of<'r, 'a>(group: &'r [Range<'a>]) -> impl Iterator<Item = Point<'r, 'a>> {
    let timelines = group.iter().map(Range::timeline).unique();
    let of_each = timelines.map(move |timeline| {
        let ranges = group
            .iter()
            .rev()
            .filter(move |range| range.timeline() == timeline);
        ranges.flat_map(|range| {
            let counts = (0..=range.segments.len()).rev();
            counts.map(move |segments| Point { range, segments })
        })
    });
    of_each.kmerge_by(|one, other| one.time() > other.time())
}

impl Catalog {
    /// The objects of `own` and its predecessors that no state within the retention needs. The
    /// newest state is always kept, and so are all links.
    pub(super) fn expired(&self, own: Timeline, retention: Retention) -> Self {
        // Follow the history backwards, until another cluster may still need the objects.
        let links = self
            .links_before(own)
            .take_while(|link| self.may_expire_predecessor(link, retention.now));
        let owned_groups: Vec<Timeline> = [self.group_of(own)]
            .into_iter()
            .chain(links.map(|link| link.predecessor))
            .collect();
        let mut ranges = self.usable_ranges();
        ranges.retain(|range| owned_groups.contains(&self.group_of(range.timeline())));
        let groups = ranges.chunk_by(|one, next| self.are_joined(one.timeline(), next.timeline()));
        let Some(mut horizon) = retention.horizon(groups.rev().flat_map(points_of)) else {
            return Self::default();
        };
        horizon.needed.insert(own);
        let since = retention.now.minus(retention.period);
        let oldest = horizon.point.range;
        // The group that contains the horizon loses only the objects before the horizon.
        let mut expired = self.before(horizon.point, since);
        for sibling in self.members_of(oldest.timeline()) {
            if sibling != oldest.timeline() {
                expired.extend(self.expired_of_sibling(sibling, &horizon, &ranges));
            }
        }
        // The groups before that group expire entirely.
        let older = owned_groups
            .iter()
            .rev()
            .take_while(|group| !self.are_joined(**group, oldest.timeline()));
        for timeline in older.flat_map(|group| self.members_of(*group)) {
            expired.extend(self.objects_of(timeline));
        }
        // A timeline that has never had a base restores nothing, and no link leads to it. Its
        // segments therefore expire by their date.
        let abandoned_before = since.min(oldest.start_time().max(horizon.point.base().time));
        for timeline in self.timelines() {
            if owned_groups
                .iter()
                .any(|group| group.cluster == timeline.cluster)
                && self.origin(timeline) <= Some(Origin::Pending)
                && self.bases_of(timeline).next().is_none()
            {
                let log = self.segments_of(timeline);
                expired
                    .segments
                    .extend(log.filter(|segment| segment.content.time < abandoned_before));
            }
        }
        let of_segments = expired.segments.iter().map(Object::id);
        let objects: BTreeSet<_> = expired
            .bases
            .iter()
            .map(Object::id)
            .chain(of_segments)
            .collect();
        let is_obsolete =
            |note: &&Note| matches!(note, Note::Verdict { object, .. } if objects.contains(object));
        expired.notes.extend(self.notes.iter().filter(is_obsolete));
        expired
    }

    fn objects_of(&self, timeline: Timeline) -> Self {
        Self {
            bases: self.bases_of(timeline).copied().collect(),
            segments: self.segments_of(timeline).copied().collect(),
            ..Self::default()
        }
    }

    /// The objects of another timeline in the horizon's group that only earlier revisions need.
    fn expired_of_sibling(
        &self,
        sibling: Timeline,
        horizon: &Horizon<'_, '_>,
        ranges: &[Range<'_>],
    ) -> Self {
        let oldest = horizon.point.base().revision;
        let mut own = ranges.iter().filter(|range| range.timeline() == sibling);
        let mut expired = self.objects_of(sibling);
        if !horizon.needed.contains(&sibling)
            && own.clone().all(|range| range.certain_revision() <= oldest)
        {
            return expired;
        }
        let kept = own.rfind(|range| range.first.content.revision <= oldest);
        let kept = kept.and_then(|range| {
            range
                .bases
                .iter()
                .rfind(|base| base.content.revision <= oldest)
        });
        let index = kept.map(|base| base.content.index).unwrap_or_default();
        expired.bases.retain(|base| base.content.index < index);
        expired
            .segments
            .retain(|segment| segment.content.last < index);
        expired
    }

    /// True if no cluster but the successor's can need the predecessor's objects.
    fn may_expire_predecessor(&self, link: &Link, now: Timestamp) -> bool {
        let is_sole_successor = || {
            let mut links = self
                .timelines()
                .into_iter()
                .flat_map(|timeline| self.links_before(timeline));
            links.all(|other| other.predecessor != link.predecessor || other == *link)
        };
        !self.is_fork(link)
            && match link.relation {
                Relation::SameCluster | Relation::Promoted => true,
                Relation::Restored => {
                    now.since(link.time) > KEEP_ORIGINAL_AFTER_RESTORE && is_sole_successor()
                }
            }
    }

    /// The objects of the horizon's timeline that only earlier states need. The log does not order
    /// the objects of an idle primary, so those must also be dated before `since`.
    fn before(&self, horizon: Point<'_, '_>, since: Timestamp) -> Self {
        let range = horizon.range;
        let kept = horizon.base();
        let bases = self.bases_of(range.timeline()).filter(|base| {
            base.content.index < kept.index || base.content < kept && base.content.time < since
        });
        let earlier = self.segments_of(range.timeline());
        let earlier = earlier.filter(|segment| segment.content.last < kept.index);
        let idle = range.segments[..horizon.segments.saturating_sub(1)]
            .iter()
            .copied();
        let idle = idle
            .filter(|segment| segment.content.last == kept.index && segment.content.time < since);
        Self {
            bases: bases.copied().collect(),
            segments: earlier.chain(idle).copied().collect(),
            ..Self::default()
        }
    }
}
