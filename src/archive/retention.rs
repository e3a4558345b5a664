//! Decides which objects an instance may delete. Pure.
//!
//! An instance deletes only from its own history. Age counts only the time in which segments were
//! written, so neither downtime nor a step of the clock expires anything.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use etcd_syncer_base::time::Timestamp;
use itertools::Itertools as _;

use super::base_schedule::BASE_EVERY;
use super::catalog::Catalog;
use super::note::{Link, Note, Origin, Relation, Verdict};
use super::object::{Base, Object, Timeline};
use super::policy::Policy;
use super::range::{Range, first_time_after};
use super::standing::Standing;
use crate::segment_timing::RECORDED_STEP_MAX;

/// How long the instance of a restored cluster keeps the original cluster's objects. The restore
/// may be only a test: if the original archives more writes in this time, it keeps its objects.
const KEEP_ORIGINAL_AFTER_RESTORE: Duration = Duration::from_secs(24 * 3600);

#[derive(Clone, Copy, Debug)]
pub(super) struct Retention {
    pub(super) policy: Policy,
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
    time: Timestamp,
    /// The log has no pause from this time up to `time`.
    recorded_since: Timestamp,
}

/// The oldest state that must stay restorable.
struct Horizon<'r, 'a> {
    point: Point<'r, 'a>,
    /// The timelines that have a later state, or this one.
    needed: BTreeSet<Timeline>,
}

impl<'r, 'a> Point<'r, 'a> {
    /// The state after this many runs. A folded run adds an earlier point, for its start.
    fn all_at(range: &'r Range<'a>, segments: usize) -> impl Iterator<Item = Self> {
        let place = segments.checked_sub(1);
        let time = place.map_or(range.start_time(), |place| range.segments[place].content.time);
        let start = place.filter(|place| range.segments[*place].is_folded()).and_then(|place| {
            let time = first_time_after(range.segments[place], range.index_after(place))?;
            Some(Self { range, segments: place, time, recorded_since: time })
        });
        let end =
            Self { range, segments, time, recorded_since: start.map_or(time, |start| start.time) };
        [end].into_iter().chain(start)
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
        let mut recorded_since = later;
        let mut needed = BTreeSet::new();
        for point in points {
            needed.insert(point.range.timeline());
            let time = point.time;
            let within_run = recorded_since.max(time);
            age += later.since(within_run);
            let step = within_run.since(time);
            if step <= RECORDED_STEP_MAX {
                age += step;
            }
            recorded_since = if time > later {
                point.recorded_since
            } else {
                recorded_since.min(point.recorded_since)
            };
            if age >= self.policy.period {
                return Some(Horizon { point, needed });
            }
            later = time;
        }
        None
    }
}

/// The states of a group, the newest first. Its timelines are interleaved, so that a time counts
/// once although two of them have recorded it.
fn points_of<'r, 'a>(group: &'r [Range<'a>]) -> impl Iterator<Item = Point<'r, 'a>> {
    let timelines = group.iter().map(Range::timeline).unique();
    let of_each = timelines.map(move |timeline| {
        let ranges = group.iter().rev().filter(move |range| range.timeline() == timeline);
        ranges.flat_map(|range| {
            let counts = (0..=range.segments.len()).rev();
            counts.flat_map(move |segments| Point::all_at(range, segments))
        })
    });
    of_each.kmerge_by(|one, other| one.time > other.time)
}

impl Catalog {
    /// Follows the history backwards, until another cluster may still need the objects.
    fn owned_groups(&self, own: Timeline, now: Timestamp) -> Vec<Timeline> {
        let links =
            self.links_before(own).take_while(|link| self.may_expire_predecessor(link, now));
        let predecessors = links.map(|link| link.predecessor);
        [self.group_of(own)].into_iter().chain(predecessors).collect()
    }

    fn owned_timelines(&self, own: Timeline, now: Timestamp) -> Vec<Timeline> {
        let groups = self.owned_groups(own, now).into_iter();
        groups.flat_map(|group| self.members_of(group)).collect()
    }

    /// The policies that were applied to the objects that `own` may delete, with their notes.
    pub(super) fn noted_policies(&self, own: Timeline, now: Timestamp) -> BTreeMap<Note, Policy> {
        let owned = self.owned_timelines(own, now);
        let policies = self.notes.iter().filter_map(|note| match note {
            Note::Retention { timeline, policy } => {
                owned.contains(timeline).then_some((*note, *policy))
            }
            Note::Link { .. } | Note::Join { .. } | Note::Verdict { .. } | Note::Summary { .. } => {
                None
            }
        });
        policies.collect()
    }

    /// Versions before 0.5.0 noted no policy, so the dates of their bases must show the period.
    pub(super) fn earlier_policy(&self, own: Timeline, now: Timestamp) -> Option<Policy> {
        let noted = self.noted_policies(own, now).into_values();
        noted.reduce(Policy::union).or_else(|| {
            let owned = self.owned_timelines(own, now);
            let bases = self.bases.iter().filter(|base| owned.contains(&base.timeline));
            let (oldest, newest) = bases.map(|base| base.content.time).minmax().into_option()?;
            let span = newest.since(oldest).saturating_sub(BASE_EVERY);
            Some(Policy::of_period(Duration::from_secs(span.as_secs())))
        })
    }

    /// The bases that need a long-term copy, the oldest first. All bases must have been compared.
    pub(super) fn bases_to_copy(&self, own: Timeline, retention: Retention) -> Vec<Object<Base>> {
        if retention.policy.keep.is_none() {
            return Vec::new();
        }
        let owned = self.owned_timelines(own, retention.now);
        let standings = self.standings();
        let intact = self.long_term.iter().filter(|copy| !self.is_damaged(copy.id()));
        let copied = BTreeSet::from_iter(intact.map(|copy| (copy.timeline, copy.content)));
        let originals =
            self.bases.iter().filter(|base| !copied.contains(&(base.timeline, base.content)));
        // A long-term copy would outlast the doubt about its original.
        let candidates = originals.chain(&self.long_term).filter(|base| {
            owned.contains(&base.timeline)
                && self.is_readable(base.id())
                && standings[base] == Standing::Trusted
        });
        let selected = retention.policy.keep.select(candidates, retention.now);
        let missing = selected.into_iter().filter(|base| !base.is_long_term);
        missing.sorted_by_key(|base| base.content.time).collect()
    }

    /// The objects of `own` and its predecessors that the policy does not need. The newest state is
    /// always kept, and so are all links.
    pub(super) fn expired(&self, own: Timeline, retention: Retention) -> Self {
        if retention.policy.period == Policy::OFF {
            return Self::default();
        }
        let mut expired = self.expired_ranges(own, retention);
        let owned = self.owned_timelines(own, retention.now);
        let copies = self.long_term.iter().filter(|base| owned.contains(&base.timeline));
        let standings = self.standings();
        // A damaged or contradicted copy neither displaces an intact one, nor expires early.
        let intact = copies
            .clone()
            .filter(|base| self.is_readable(base.id()) && standings[base] == Standing::Trusted);
        let keep = retention.policy.keep;
        let kept =
            &keep.select(copies.clone(), retention.now) | &keep.select(intact, retention.now);
        expired.long_term = copies.filter(|base| !kept.contains(base)).copied().collect();
        self.with_notes(expired)
    }

    /// Adds the verdicts about the objects, and the summaries of the timelines that lose their last
    /// base with them.
    fn with_notes(&self, mut objects: Self) -> Self {
        let bases = objects.bases.iter().chain(&objects.long_term).map(Object::id);
        let ids: BTreeSet<_> = bases.chain(objects.segments.iter().map(Object::id)).collect();
        let ended: BTreeSet<Timeline> = objects
            .bases
            .iter()
            .map(|base| base.timeline)
            .filter(|timeline| {
                let mut bases = self.bases_of(*timeline);
                bases.all(|base| objects.bases.contains(base))
            })
            .collect();
        let is_about = |note: &&Note| match note {
            // These describe a member, and outlast the base that has led to them.
            Note::Verdict { verdict: Verdict::Distrusted(_) | Verdict::Cleared(_), .. } => false,
            Note::Verdict { object, .. } => ids.contains(object),
            Note::Summary { timeline, .. } => ended.contains(timeline),
            Note::Link { .. } | Note::Join { .. } | Note::Retention { .. } => false,
        };
        objects.notes.extend(self.notes.iter().filter(is_about));
        objects
    }

    /// Of these expired objects, the oldest base with its log. Long-term bases come last.
    pub(super) fn oldest_part(&self) -> Self {
        let mut part = Self::default();
        if let Some(oldest) = self.bases.iter().min_by_key(|base| base.content.time) {
            let mut bases = self.bases_of(oldest.timeline);
            part.bases.extend(bases.next());
            let next = bases.next();
            let log = self.segments_of(oldest.timeline).filter(|segment| {
                next.is_none_or(|next| segment.content.last < next.content.index)
            });
            part.segments.extend(log);
        } else if self.segments.is_empty() {
            let oldest = self.long_term.iter().min_by_key(|base| base.content.time);
            part.long_term.extend(oldest);
        } else {
            part.segments.clone_from(&self.segments);
        }
        self.with_notes(part)
    }

    fn expired_ranges(&self, own: Timeline, retention: Retention) -> Self {
        let owned_groups = self.owned_groups(own, retention.now);
        // A cold object ages like any other, because the operator can make it readable again.
        let mut ranges = self.ranges_without(&self.defective());
        ranges.retain(|range| owned_groups.contains(&self.group_of(range.timeline())));
        let groups = ranges.chunk_by(|one, next| self.are_joined(one.timeline(), next.timeline()));
        let Some(mut horizon) = retention.horizon(groups.rev().flat_map(points_of)) else {
            return Self::default();
        };
        horizon.needed.insert(own);
        let since = retention.now.minus(retention.policy.period);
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
            if owned_groups.iter().any(|group| group.cluster == timeline.cluster)
                && self.origin(timeline) <= Some(Origin::Pending)
                && !self.has_base(timeline)
            {
                let log = self.segments_of(timeline);
                expired
                    .segments
                    .extend(log.filter(|segment| segment.content.time < abandoned_before));
            }
        }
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
        let kept =
            kept.and_then(|range| range.bases.iter().rfind(|base| base.content.revision <= oldest));
        let index = kept.map(|base| base.content.index).unwrap_or_default();
        expired.bases.retain(|base| base.content.index < index);
        expired.segments.retain(|segment| segment.content.last < index);
        expired
    }

    /// True if no cluster but the successor's can need the predecessor's objects.
    fn may_expire_predecessor(&self, link: &Link, now: Timestamp) -> bool {
        let is_sole_successor = || {
            let mut links =
                self.timelines().into_iter().flat_map(|timeline| self.links_before(timeline));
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
        let idle = range.segments[..horizon.segments.saturating_sub(1)].iter().copied();
        let idle = idle
            .filter(|segment| segment.content.last == kept.index && segment.content.time < since);
        Self {
            bases: bases.copied().collect(),
            segments: earlier.chain(idle).copied().collect(),
            ..Self::default()
        }
    }
}
