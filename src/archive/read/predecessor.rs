//! Finds the timeline that a new one continues, by comparing their states. IO.
//!
//! A cluster ID is no evidence, because an emptied cluster gets its old ID again. Neither are
//! equal keys alone, because a script that refills the cluster creates them again.

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{RaftIndex, Revision};
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_model::ledger::checkpoint::{Checkpoint, RecordedLearner, StreamRecord};
use etcd_syncer_model::pipeline::history::{Comparison, History};
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_model::pipeline::resolve::{KeyMeta, PrimaryState};
use itertools::Itertools as _;

use super::later_writes::timeline_of;
use super::loader::Loader;
use super::past_state::PastState;
use super::replay::{Replay, Until};
use crate::catalog::Catalog;
use crate::note::{Course, Link, Origin, Relation};
use crate::object::{Base, Object, Timeline};
use crate::range::Range;
use crate::read_error::ReadError;

/// `first` is the oldest usable base of the new timeline.
pub(crate) async fn find_origin(
    loader: &Loader,
    catalog: &Catalog,
    first: Object<Base>,
) -> Result<Origin, ReadError> {
    let ranges = earlier_ranges(catalog, first);
    if ranges.is_empty() {
        return Ok(Origin::Unrelated);
    }
    let mut new = loader.with_values().load(first).await?;
    let promoted_from = promoted_from(&new)?;
    new.values = None;
    let is_copy = new.began_with_snapshot || !promoted_from.is_empty();
    let mut restores = Vec::new();
    let mut promotion: Option<Promotion> = None;
    for candidate in candidates(catalog, &ranges) {
        let predecessor = candidate.timeline();
        if promotion.is_some_and(|found| found.link.predecessor.cluster != predecessor.cluster) {
            continue;
        }
        let mut end = Replay::start(loader, *candidate.last_base()).await?;
        let has_same_learner =
            predecessor.cluster == first.timeline.cluster && shares_learner(&end.past, &new);
        let is_named = promoted_from.iter().any(|record| {
            logs_beside(catalog, record, &end.past).any(|log| catalog.are_joined(log, predecessor))
        });
        end.roll(&candidate.segments, Until::End).await?;
        let end = end.past.state;
        let link = |relation| Link {
            relation,
            predecessor,
            time: known_until(catalog, predecessor).max(first.content.time),
            course: if continues(&new.state, &end) { Course::Continues } else { Course::Diverges },
        };
        let may_be_primary = is_named
            || promoted_from.iter().any(|record| may_be_watch_of(catalog, record, predecessor));
        // The record outlives the promotion, and is also in every copy of the promoted cluster.
        if may_be_primary && !catalog.has_promoted_successor(predecessor) {
            let link = link(Relation::Promoted);
            if is_named {
                return Ok(Origin::Follows(link));
            }
            let equal_values = count_equal_values(&new.state, &end);
            if promotion.is_none_or(|found| equal_values > found.equal_values) {
                promotion = Some(Promotion { equal_values, link });
            }
        }
        if promotion.is_some() {
            continue;
        }
        // A cluster that has returned with old data files must not replace its own later state.
        if has_same_learner && continues(&new.state, &end) {
            let relation = relation_to_own_past(catalog, predecessor, &new.state, &end);
            return Ok(Origin::Follows(link(relation)));
        }
        let has_gone_back = new.state.position().revision < end.position().revision;
        if has_same_learner || has_gone_back || !is_copy {
            continue;
        }
        let shared =
            restored_revision(loader, catalog, &ranges, predecessor, &end, &new.state).await?;
        if let Some(shared) = shared {
            restores.push(Restore {
                shared,
                is_end: catalog
                    .ends(&ranges)
                    .iter()
                    .any(|end| catalog.are_joined(end.timeline(), predecessor)),
                is_original: !catalog
                    .links_before(predecessor)
                    .any(|link| link.relation == Relation::Restored && catalog.is_fork(&link)),
                link: link(Relation::Restored),
            });
        }
    }
    let restored = restores.into_iter().max().map(|best| best.link);
    let link = promotion.map(|best| best.link).or(restored);
    Ok(link.map_or(Origin::Unrelated, Origin::Follows))
}

/// True if `own` records the history that `other` does, and has reached the end of `other`. A
/// cluster that has gone back to old data therefore does not pass as `own`. Neither does one that
/// was promoted between the two, because it may have the data of another cluster.
pub(crate) async fn is_same_history(
    loader: &Loader,
    own: &Range<'_>,
    other: &Range<'_>,
) -> Result<bool, ReadError> {
    let mut old = Replay::start(loader, *other.last_base()).await?;
    let revision = old.roll(&other.segments, Until::End).await?.revision;
    let new = replay_to(loader, own, revision).await?;
    // A rejoin overwrites the abandoned keys, so none of them is left to contradict `other`.
    let opening = new.past.state.key(&reserved::open_key(&loader.store.stream));
    if opening.is_some_and(|open| open.created > revision) {
        return Ok(false);
    }
    let has_learner = old.past.membership.members().any(|member| member.is_learner);
    let is_same_cluster = if has_learner {
        shares_learner(&old.past, &new.past)
    } else {
        shares_keys(&old.past.state, &new.past.state)
    };
    Ok(is_same_cluster && continues(&new.past.state, &old.past.state))
}

/// The state at `revision`, or the range's first state if that is a later one.
async fn replay_to(
    loader: &Loader,
    range: &Range<'_>,
    revision: Revision,
) -> Result<Replay, ReadError> {
    let mut bases = range.bases.iter();
    let base = bases.rfind(|base| base.content.revision <= revision);
    let base = **base.unwrap_or(&range.first);
    let mut replay = Replay::start(loader, base).await?;
    let until = Until::Revision(revision.max(base.content.revision));
    replay.roll(&range.segments, until).await?;
    Ok(replay)
}

/// The evidence for a cluster without a learner: the keys from the time of `old` were created as
/// they were there, and there are such keys unless `old` had none.
fn shares_keys(old: &PrimaryState, new: &PrimaryState) -> bool {
    match Comparison::Creation.of_keys(new.keys().map(|(key, meta)| (key, *meta)), old) {
        History::Same => true,
        History::Unknown => old.keys().len() == 0,
        History::Different => false,
    }
}

fn earlier_ranges(catalog: &Catalog, first: Object<Base>) -> Vec<Range<'_>> {
    let is_dated = catalog.origin(first.timeline).is_none();
    let mut ranges = catalog.usable_ranges();
    ranges.retain(|range| {
        // A timeline of version 0.3.0 may be older than the others.
        let is_later = is_dated && range.start_time() > first.content.time;
        !is_later && !catalog.ancestry(range.timeline()).contains(&first.timeline)
    });
    ranges
}

/// A watch from whose cluster the new one may have been promoted. A primary that was emptied has
/// two such timelines, and the standby has the values of the right one.
#[derive(Clone, Copy)]
struct Promotion {
    equal_values: usize,
    link: Link,
}

/// Ignores the revisions, which a standby need not preserve.
fn count_equal_values(new: &PrimaryState, old: &PrimaryState) -> usize {
    keys_until(new, new.position().revision)
        .filter(|(key, meta)| old.key(key).is_some_and(|old| old.digest == meta.digest))
        .count()
}

/// A timeline from which the new cluster may have been restored. A cluster and its copy for a test
/// can both qualify, and the greatest is chosen.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Restore {
    is_end: bool,
    shared: Revision,
    is_original: bool,
    link: Link,
}

/// The last range of each timeline that may be continued, the most likely one first.
fn candidates<'r, 'a>(catalog: &Catalog, ranges: &'r [Range<'a>]) -> Vec<&'r Range<'a>> {
    let mut candidates = catalog.ends(ranges);
    candidates.reverse();
    // A timeline is still pending if its instance stopped before linking it. It is then the newest,
    // so try it first.
    candidates.sort_by_key(|range| catalog.origin(range.timeline()) != Some(Origin::Pending));
    // A replaced cluster may become the primary again, so also try each cluster's last range.
    let others = ranges.iter().rev().unique_by(|range| range.timeline().cluster);
    candidates.extend(others);
    candidates.into_iter().unique_by(|range| catalog.group_of(range.timeline())).collect()
}

/// etcd derives the ID of an added member from the time, so no other cluster has had it.
fn shares_learner(old: &PastState, new: &PastState) -> bool {
    let mut learners = old.membership.members().filter(|member| member.is_learner);
    learners.any(|learner| new.membership.has_ever_had(learner.id))
}

/// The checkpoints of the streams that were promoted in this cluster. A cluster that has received
/// only some prefixes does not replace its primary, whose backup must neither expire nor be hidden.
fn promoted_from(past: &PastState) -> Result<Vec<Checkpoint>, Fatal> {
    let mut checkpoints = Vec::new();
    for (key, meta) in past.state.keys_in(&reserved::range()) {
        if reserved::stream_of(key).is_none_or(|stream| reserved::checkpoint_key(stream) != key) {
            continue;
        }
        let promoted = promoted_checkpoint(&past.value(meta)?).filter(|checkpoint| {
            let scope = &checkpoint.scope;
            scope.include.is_empty() && scope.rewrite.is_empty()
        });
        checkpoints.extend(promoted);
    }
    Ok(checkpoints)
}

/// The timeline that a stream followed, if its record is that of a promotion. A record that cannot
/// be read is no evidence.
pub fn promoted_timeline(record: &Bytes) -> Option<Timeline> {
    promoted_checkpoint(record).as_ref().map(timeline_of)
}

fn promoted_checkpoint(record: &Bytes) -> Option<Checkpoint> {
    Some(StreamRecord::decode(record).ok()?.promotion()?.checkpoint)
}

/// The logs that may have been recorded beside a checkpoint. If that does not name its learner, as
/// after the primary has diverged, the learners in the checkpoint and in `base` are tried. The
/// same applies if a new learner's log has no base yet, so that the previous log stands in for it.
fn logs_beside(
    catalog: &Catalog,
    record: &Checkpoint,
    base: &PastState,
) -> impl Iterator<Item = Timeline> {
    let mut learners = vec![record.member.stored_id()];
    let has_base = catalog.has_base(timeline_of(record));
    if !has_base || !matches!(record.member, RecordedLearner::Member(_)) {
        let of_base = base.membership.members().filter(|member| member.is_learner);
        learners.extend(of_base.map(|member| member.id));
        learners.extend(&record.learners);
    }
    learners
        .into_iter()
        .map(|learner| Timeline::new(record.primary, learner, &record.ledger.digest_key))
}

/// A record names a log, which may never have had a base beside a watch.
fn may_be_watch_of(catalog: &Catalog, record: &Checkpoint, timeline: Timeline) -> bool {
    let is_replaced_primary = catalog.link(timeline).is_some_and(|link| {
        link.relation == Relation::SameCluster && catalog.has_promoted_successor(link.predecessor)
    });
    record.primary == timeline.cluster
        && !is_replaced_primary
        && !is_of_earlier_move(catalog, record, timeline)
        && catalog.members_of(timeline).iter().any(|member| member.is_watch())
}

/// After a failback, a cluster ID has been the primary's twice. True if the record is that of the
/// move before the failback, as in a cluster that was restored to a time between the two.
fn is_of_earlier_move(catalog: &Catalog, record: &Checkpoint, timeline: Timeline) -> bool {
    let starts_later = |group| {
        let members = catalog.members_of(group).into_iter();
        let bases = members.flat_map(|member| catalog.bases_of(member));
        bases.map(|base| base.content.revision).min() > Some(record.revision)
    };
    let has_replaced_primary = |group| {
        catalog.link(group).is_some_and(|link| {
            link.relation == Relation::Promoted && link.predecessor.cluster == record.primary
        })
    };
    let mut earlier = catalog.lineage(timeline).into_iter().skip(1);
    // The record of `promote --as-is` has no position.
    record.index > RaftIndex(0)
        && starts_later(timeline)
        && earlier.any(|group| has_replaced_primary(group) && starts_later(group))
}

/// A replaced cluster that an operator has chosen again must not lose against the earlier
/// promotion. `old` is the last state of `predecessor`.
fn relation_to_own_past(
    catalog: &Catalog,
    predecessor: Timeline,
    new: &PrimaryState,
    old: &PrimaryState,
) -> Relation {
    let was_chosen_since = new.keys_in(&reserved::range()).any(|(key, meta)| {
        meta.modified > old.position().revision
            && reserved::stream_of(key).is_some_and(|stream| reserved::open_key(stream) == key)
    });
    if was_chosen_since && catalog.has_promoted_successor(predecessor) {
        Relation::Promoted
    } else {
        Relation::SameCluster
    }
}

/// The latest time among the segments that the new timeline is known to follow.
fn known_until(catalog: &Catalog, predecessor: Timeline) -> Timestamp {
    let timelines = catalog.timelines().into_iter();
    let earlier = timelines
        .filter(|other| catalog.are_joined(*other, predecessor) || !catalog.has_base(*other));
    let segments = earlier.flat_map(|timeline| catalog.segments_of(timeline));
    segments.map(|segment| segment.content.time).max().unwrap_or_default()
}

/// The keys that were last written at or before `revision`.
fn keys_until(state: &PrimaryState, revision: Revision) -> impl Iterator<Item = (&[u8], &KeyMeta)> {
    state.keys().filter(move |(key, meta)| meta.modified <= revision && !reserved::is_reserved(key))
}

/// True if nothing in `new` contradicts that it has passed through the state `old`.
fn continues(new: &PrimaryState, old: &PrimaryState) -> bool {
    let revision = old.position().revision;
    new.position().revision >= revision && has_keys_until(old, new, revision)
}

/// True if `old` has each key that `new` has unchanged since `revision`.
fn has_keys_until(old: &PrimaryState, new: &PrimaryState, revision: Revision) -> bool {
    keys_until(new, revision).all(|(key, meta)| {
        Comparison::UnchangedKeys.of_key(meta, old.key(key), revision) != History::Different
    })
}

/// The highest revision among the keys that `new` has from the time of `predecessor`, if all of
/// those keys were in one archived state.
async fn restored_revision(
    loader: &Loader,
    catalog: &Catalog,
    ranges: &[Range<'_>],
    predecessor: Timeline,
    end: &PrimaryState,
    new: &PrimaryState,
) -> Result<Option<Revision>, ReadError> {
    let old_keys = keys_until(new, end.position().revision);
    let Some(revision) = old_keys.map(|(_, meta)| meta.modified).max() else {
        return Ok(None);
    };
    let has_old_keys = |old: &PrimaryState| has_keys_until(old, new, revision);
    if has_old_keys(end) {
        return Ok(Some(revision));
    }
    let ancestry = catalog.ancestry(predecessor);
    for range in ranges.iter().rev() {
        if !ancestry.contains(&range.timeline()) || range.revision_bound() < revision {
            continue;
        }
        let replay = replay_to(loader, range, revision).await?;
        if has_old_keys(&replay.past.state) {
            return Ok(Some(revision));
        }
    }
    // If any later base of a timeline has those keys, then so does its first one after `revision`.
    let later = catalog.long_term.iter().filter(|base| {
        ancestry.contains(&base.timeline)
            && catalog.is_readable(base.id())
            && base.content.revision >= revision
    });
    for base in later.unique_by(|base| base.timeline) {
        if has_old_keys(&loader.load(*base).await?.state) {
            return Ok(Some(revision));
        }
    }
    Ok(None)
}
