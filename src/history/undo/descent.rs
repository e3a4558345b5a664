//! Looks for evidence that a running cluster descends from an archived one. IO.
//!
//! The cluster ID alone is none, because an emptied cluster gets its old ID again, and clusters
//! from one template share one.

use etcd_syncer_archive::Timeline;
use etcd_syncer_archive::read::{PastState, Reader, promoted_timeline};
use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_model::pipeline::history::{Comparison, History};
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_net::client::{Cluster, Failure};
use etcd_syncer_replica::key_meta;
use itertools::Itertools as _;

use super::evidence::Replaces;
use super::live_keys::look_up;
use super::plan::Plan;
use crate::past_position::PastPosition;

const SAMPLE_KEYS: usize = 32;

/// True if there is evidence that the cluster descends from the undo's past state. A request that
/// the cluster denies is neither evidence nor an error. `reader` is `None` for a snapshot file.
pub async fn descends(
    plan: &Plan,
    reader: Option<&Reader>,
    cluster: &Cluster,
    id: ClusterId,
    stream: &str,
) -> Result<bool, Fatal> {
    let (Some(reader), PastPosition::Archive(reached)) = (reader, &plan.at) else {
        return match compare_sample(&plan.past, cluster).await? {
            History::Same => Ok(true),
            History::Different => Ok(false),
            History::Unknown => had_wanted_values(plan, cluster).await,
        };
    };
    let archived = reached.timeline;
    let members = cluster.member_list().await.unwrap_or_default();
    // etcd derives the ID of an added member from the time, so no other cluster has had it.
    let has_learner_of = |past: &PastState| {
        let mut learners = past.membership.members().filter(|member| member.is_learner);
        learners.any(|learner| members.iter().any(|member| member.id == learner.id))
    };
    if has_learner_of(&plan.past) {
        return Ok(true);
    }
    let catalog = reader.whole_catalog();
    let is_descendant = |timeline: Timeline| catalog.ancestry(timeline).contains(&archived);
    let record = cluster.read(&reserved::checkpoint_key(stream)).await.ok().flatten();
    // A record names a log, which is not archived while a watch is.
    let was_watched = |promoted: Timeline| {
        let mut timelines = catalog.timelines().into_iter();
        timelines.any(|watch| {
            watch.is_watch() && watch.cluster == promoted.cluster && is_descendant(watch)
        })
    };
    if record
        .and_then(|record| promoted_timeline(&record.value))
        .is_some_and(|promoted| is_descendant(promoted) || was_watched(promoted))
    {
        return Ok(true);
    }
    // Only a cluster that began with a snapshot has more revisions than entries.
    let is_restored = cluster
        .try_status()
        .await
        .is_ok_and(|status| status.revision.0.unsigned_abs() > status.committed.0 + 1);
    // Without a learner, only the keys are evidence.
    let is_watched = archived.is_watch() && archived.cluster == id;
    if is_restored || is_watched {
        let is_shared = match compare_sample(&plan.past, cluster).await? {
            History::Same => true,
            History::Different => false,
            History::Unknown => is_watched && had_wanted_values(plan, cluster).await?,
        };
        if is_shared {
            return Ok(true);
        }
    }
    let mut ranges = catalog.usable_ranges().into_iter();
    let successor =
        ranges.rfind(|range| range.timeline().cluster == id && is_descendant(range.timeline()));
    let Some(successor) = successor else {
        return Ok(false);
    };
    let newest = reader.state_of_base(*successor.last_base()).await?;
    // After `detach`, only the keys are left as evidence.
    let has_no_learner = !members.iter().any(|member| member.is_learner);
    // A restore may have dropped writes that `plan.past` has.
    let is_later_cluster = !catalog.are_joined(successor.timeline(), archived);
    if has_no_learner
        && is_later_cluster
        && compare_sample(&newest, cluster).await? == History::Same
    {
        return Ok(true);
    }
    Ok(has_learner_of(&newest)
        || has_no_learner && compare_sample(&plan.past, cluster).await? == History::Same)
}

/// After the deletion of all keys, only the cluster's earlier revisions are left as evidence.
async fn had_wanted_values(plan: &Plan, cluster: &Cluster) -> Result<bool, Fatal> {
    let past = plan.items.iter().map(|item| &item.evidence);
    let past = past.filter(|item| item.replaces != Replaces::Created);
    for item in past.clone().take(SAMPLE_KEYS) {
        let revision = item.wanted.modified.max(plan.at.revision());
        let found = match cluster.read_at(&item.key, revision.0).await {
            Ok(found) => found,
            // The revision is compacted, or the cluster has not reached it.
            Err(Failure::AlreadyDone(_) | Failure::Refused(_)) => None,
            Err(failure) if failure.is_access_denied() => None,
            Err(failure) => return Err(cluster.fatal("read", &failure)),
        };
        let is_archived = found.is_some_and(|old| {
            old.mod_revision == item.wanted.modified.0
                && plan.past.state.digest_key().digest(&old.value) == item.wanted.digest
        });
        if !is_archived {
            return Ok(false);
        }
    }
    Ok(past.count() > 0)
}

/// Compares a sample of the keys that have not changed since `past`.
async fn compare_sample(past: &PastState, cluster: &Cluster) -> Result<History, Fatal> {
    let state = &past.state;
    let step = state.keys().len() / SAMPLE_KEYS + 1;
    let keys = state.keys().step_by(step).map(|(key, _)| key).collect_vec();
    if keys.is_empty() {
        return Ok(History::Unknown);
    }
    let found = look_up(cluster, &keys).await?;
    let found = found.iter().flatten().flatten();
    let found = found.map(|live| (live.key(), key_meta(live, state.digest_key())));
    Ok(Comparison::LastWrite.of_keys(found, state))
}
