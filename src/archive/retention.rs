//! Decides which objects an instance may delete. Pure.
//!
//! An instance deletes only from its own history. Age counts only the time in which segments were
//! written, so neither downtime nor a step of the clock expires anything.

use std::collections::BTreeSet;
use std::time::Duration;

use super::catalog::Catalog;
use super::note::{Link, Note, Origin, Relation};
use super::object::{Object, Timeline};
use super::range::Range;
use super::time::{RECORDED_STEP_MAX, Timestamp};

/// A restored cluster may be a copy for a test. The original has this long to write again.
const COPY_RECOGNISED_WITHIN: Duration = Duration::from_secs(24 * 3600);

#[derive(Clone, Copy, Debug)]
pub(super) struct Retention {
    pub(super) period: Duration,
    pub(super) now: Timestamp,
    /// How long the instance has been unable to upload, by its monotonic clock. This time counts,
    /// so that a full store gains space.
    pub(super) stalled_for: Duration,
}

/// The oldest state that must stay restorable.
struct Horizon<'r, 'a> {
    range: &'r Range<'a>,
    /// How many of the range's segments lead to the state.
    segments: usize,
}

impl Retention {
    fn horizon<'r, 'a>(&self, ranges: &'r [Range<'a>]) -> Option<Horizon<'r, 'a>> {
        let mut age = self.stalled_for;
        let mut later = self.now.minus(self.stalled_for);
        for range in ranges.iter().rev() {
            for segments in (0..=range.segments.len()).rev() {
                let last = range.segments[..segments].last();
                let time = last.map_or(range.start_time(), |segment| segment.content.time);
                if later.since(time) <= RECORDED_STEP_MAX {
                    age += later.since(time);
                }
                if age >= self.period {
                    return Some(Horizon { range, segments });
                }
                later = time;
            }
        }
        None
    }
}

impl Catalog {
    /// The objects of `own` and its predecessors that no state within the retention needs. The
    /// newest state is always kept, and so are all links.
    pub(super) fn expired(&self, own: Timeline, retention: Retention) -> Self {
        let links = self
            .links_before(own)
            .take_while(|link| self.passes_ownership(link, retention.now));
        let owned: Vec<Timeline> = [own]
            .into_iter()
            .chain(links.map(|link| link.predecessor))
            .collect();
        let mut ranges = self.usable_ranges();
        ranges.retain(|range| owned.contains(&range.timeline()));
        let Some(horizon) = retention.horizon(&ranges) else {
            return Self::default();
        };
        let since = retention.now.minus(retention.period);
        let mut expired = self.before(&horizon, since);
        let older = owned
            .iter()
            .rev()
            .take_while(|timeline| **timeline != horizon.range.timeline());
        for timeline in older {
            expired.bases.extend(self.bases_of(*timeline));
            expired.segments.extend(self.segments_of(*timeline));
        }
        // A timeline that has never had a base cannot be linked, and restores nothing.
        let abandoned_before = since.min(horizon.range.start_time());
        for timeline in self.timelines() {
            if timeline.cluster == own.cluster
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

    /// True if no cluster but the successor's can need the predecessor's objects.
    fn passes_ownership(&self, link: &Link, now: Timestamp) -> bool {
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
                    now.since(link.time) > COPY_RECOGNISED_WITHIN && is_sole_successor()
                }
            }
    }

    /// The objects of the horizon's timeline that only earlier states need. The log does not order
    /// the objects of an idle primary, so those must also be dated before `since`.
    fn before(&self, horizon: &Horizon<'_, '_>, since: Timestamp) -> Self {
        let range = horizon.range;
        let index = range.index_after(horizon.segments);
        let kept = range.bases.iter().rfind(|base| base.content.index <= index);
        let kept = kept.unwrap_or(&range.first).content;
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
