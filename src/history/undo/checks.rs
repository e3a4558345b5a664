//! Checks that a cluster has the clients of an undo's keys, and the space for them. IO.

use std::collections::{BTreeSet, HashSet};
use std::time::Duration;

use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_base::text::{Command, Escape as _, Side, message};
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_command::sites::Surveyor;
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_kubernetes::{
    DeletionMark, Object, is_controller_manager_lease, is_namespace, renewal_time, without_owner,
};
use etcd_syncer_model::pipeline::freeze;
use etcd_syncer_net::client::{Cluster, Failure};
use etcd_syncer_replica::find_checkpoint;
use etcd_syncer_replica::standby::Space;
use etcd_syncer_roles::{Contents, End};
use futures_util::future::join_all;
use indicatif::HumanBytes;
use itertools::Itertools as _;
use tokio::time::timeout;

use super::live_keys::{OBJECTS_PER_READ, look_up};
use super::read_archive::Undo;
use super::restore_or_skip::{UndoItem, UndoState};
use crate::key_path::name;

/// What etcd stores with a key and its value.
const RECORD_BYTES: u64 = 64;
const PAGE_BYTES: u64 = 4096;
/// A controller manager renews its lease every 2 s.
const RENEWED_WITHIN_SECONDS: f64 = 10.0;
const STATUS_WITHIN: Duration = Duration::from_secs(3);

/// After a move, a configuration file still calls the old primary its primary. Returns false if the
/// user lacks the permissions to tell.
pub async fn check_is_primary(
    items: &[UndoItem],
    cluster: &Cluster,
    config: &ClusterConfig,
    stream: &str,
) -> Result<bool, Fatal> {
    let unless_denied = |failure: Failure| {
        if failure.is_access_denied() { Ok(false) } else { Err(cluster.fatal("read", &failure)) }
    };
    let is_frozen = cluster
        .try_status()
        .await
        .map(|status| status.alarms.iter().any(|(member, _)| freeze::is_member(*member)));
    let is_standby = find_checkpoint(cluster, stream).await.map(|checkpoint| {
        let scope = checkpoint.and_then(|checkpoint| checkpoint.checked_scope().ok());
        scope.is_some_and(|scope| items.iter().any(|item| scope.to_primary(&item.key).is_some()))
    });
    let is_known = is_frozen.is_ok() && is_standby.is_ok();
    let what = if is_frozen.or_else(unless_denied)? {
        "is frozen, because its clients were moved"
    } else if is_standby.or_else(unless_denied)? {
        "is a standby of these keys"
    } else {
        return Ok(is_known);
    };
    let remedy = if config.topology().follows_roles {
        "run the command again once the move has finished; it then finds the new primary"
    } else {
        "set --primary-endpoints to the current primary, or with --config add or remove --reverse"
    };
    Err(fatal![
        Cause::Failed,
        format!("the cluster at {} {what}", cluster.endpoint()),
        hint = "{remedy}"
    ]
    .with_id("not-the-primary"))
}

/// An old primary that returns after a failover does not know of it. Only the standby does.
/// Returns false if the standby cannot be read.
pub async fn check_is_not_replaced(
    cluster: &ClusterConfig,
    id: ClusterId,
    standby: &ClusterConfig,
    stream: &str,
) -> Result<bool, Fatal> {
    let survey = Surveyor::new(Some(cluster), standby, stream).read().await;
    let Some(standby) = survey.state(End::Target) else {
        // The cluster's own records may show that it has replaced the unreadable one.
        if survey.unprotected() != Some(End::Source) {
            tracing::warn!("WARNING: the standby cannot be read, so it may have been promoted");
        }
        return Ok(false);
    };
    if standby.partner != Some(id)
        || standby.contents == Contents::Checkpoint
        || survey.unprotected() == Some(End::Source)
    {
        return Ok(true);
    }
    Err(fatal![
        Cause::Failed,
        "the cluster was replaced by the promotion of its standby: ",
        survey.advice(),
        hint = "if the clients do use this cluster, pass --force"
    ]
    .with_id("not-the-primary"))
}

/// Kubernetes keeps deleting the objects of a terminating namespace or CustomResourceDefinition.
pub async fn check_containers(
    undo: &Undo,
    cluster: &Cluster,
    is_forced: bool,
) -> Result<(), Fatal> {
    let containers = undo.other_containers();
    let keys = containers.iter().map(Vec::as_slice).collect_vec();
    for batch in keys.chunks(OBJECTS_PER_READ) {
        for (key, found) in batch.iter().zip(look_up(cluster, batch).await?) {
            let is_selected = || undo.items.iter().any(|item| item.key == key);
            let key = key.in_quotes();
            match found {
                Ok(Some(live)) if DeletionMark::of(live.value()) == DeletionMark::Present => {
                    let finding = format!(
                        "{key} is marked for deletion, so Kubernetes would delete its objects again"
                    );
                    if !is_forced {
                        let remedy = if is_selected() {
                            "first run this command with that key as its only --pattern, and with \
                             --overwrite in place of any --missing-only"
                        } else {
                            "select that key too, from before its deletion"
                        };
                        return Err(fatal![
                            Cause::Failed,
                            finding,
                            hint = "{remedy}, or wait until Kubernetes has deleted it",
                            hint = "if that deletion is intended, pass --force"
                        ]
                        .with_id("marked-for-deletion"));
                    }
                    tracing::warn!("WARNING: {finding}");
                }
                Ok(Some(_)) => {}
                Ok(None) => tracing::warn!(
                    "WARNING: the selected objects need {key}, which was deleted; restore it too"
                ),
                Err(reason) => tracing::warn!("WARNING: cannot check {key}: {reason}"),
            }
        }
    }
    Ok(())
}

/// A running controller manager remembers the deletion of a namespace or of a workload, and may
/// then delete the restored objects again, or create no pods for them.
pub async fn warn_of_running_controllers(undo: &Undo, cluster: &Cluster) -> Result<(), Fatal> {
    let has_workload = undo.count(UndoState::Rebuilt) > 0 && undo.count(UndoState::Missing) > 0
        || undo.pending().any(|item| item.returns_with.is_some());
    if !has_workload && !undo.pending().any(|item| is_namespace(&item.key)) {
        return Ok(());
    }
    let mut keys = undo.past.state.keys().map(|(key, _)| key);
    let Some(key) = keys.find(|key| is_controller_manager_lease(key)) else {
        return Ok(());
    };
    // The user may have no permission for that key.
    let lease = look_up(cluster, &[key]).await?.into_iter().flatten().flatten().next();
    let renewed_at = lease.and_then(|lease| renewal_time(lease.value()));
    let now = Timestamp::now().unix_seconds();
    if renewed_at.is_some_and(|time| now - (time as f64) < RENEWED_WITHIN_SECONDS) {
        let warning = message![
            "WARNING: kube-controller-manager is running, so it may delete these objects again, or \
             create no pods for them",
            hint = "pause it first, or restart it afterwards: see the runbook undo.md"
        ];
        tracing::warn!("{warning}");
    }
    Ok(())
}

/// Kubernetes' garbage collector deletes an object unless one of its owners' UIDs exists. An owner
/// that is only missing may return with the next undo.
pub async fn check_owners(undo: &Undo, cluster: &Cluster, is_forced: bool) -> Result<(), Fatal> {
    let mut restored = Vec::new();
    for item in undo.pending() {
        restored.extend(Object::parse(&item.key, &undo.value_to_write(item)?));
    }
    let adopted = undo.pending().filter(|item| item.has_live_owners);
    let adopted: HashSet<_> = adopted.map(|item| &item.key).collect();
    let with_past_owners = restored.iter().filter(|object| !adopted.contains(&object.key));
    let dependents = without_owner(with_past_owners, &restored);
    if dependents.is_empty() {
        return Ok(());
    }
    let live = read_possible_owners(undo, cluster, &dependents).await?;
    // An owner that is overwritten keeps its new UID.
    let by_name = live.iter().chain(&restored).into_group_map_by(|object| name(&object.key));
    let mut doomed = 0_usize;
    for dependent in without_owner(dependents, &live) {
        let key = dependent.key.in_quotes();
        let replacement = dependent
            .owner_names()
            .filter_map(|owner| by_name.get(owner))
            .flatten()
            .find(|object| object.replaces_owner_of(dependent));
        if let Some(replacement) = replacement {
            doomed += 1;
            let owner = replacement.key.in_quotes();
            tracing::warn!("WARNING: {key} will be deleted again: its owner {owner} has a new UID");
        } else {
            tracing::warn!("WARNING: {key} may be deleted again: its owner was not found");
        }
    }
    if doomed == 0 || is_forced {
        return Ok(());
    }
    let objects = pluralize(doomed, "object");
    Err(fatal![
        Cause::Failed,
        "Kubernetes would delete {objects} again, whose owner was recreated",
        hint = "pass --force, and remove the ownerReferences of the objects that you need before \
                you start the controller managers",
        hint = "or delete the new owner with kubectl, and then select it too, with --overwrite"
    ]
    .with_id("owner-recreated"))
}

/// A reference does not determine the owner's key, so this reads each archived key of that name
/// that the undo does not write.
async fn read_possible_owners(
    undo: &Undo,
    cluster: &Cluster,
    dependents: &[&Object],
) -> Result<Vec<Object>, Fatal> {
    let names: HashSet<_> = dependents.iter().copied().flat_map(Object::owner_names).collect();
    let archived = undo.past.state.keys().map(|(key, _)| key);
    let mut keys: BTreeSet<&[u8]> = archived
        .chain(undo.items.iter().map(|item| &item.key[..]))
        .filter(|key| names.contains(name(key)))
        .collect();
    for item in undo.pending() {
        keys.remove(&item.key[..]);
    }
    let mut objects = Vec::new();
    for batch in Vec::from_iter(keys).chunks(OBJECTS_PER_READ) {
        for (key, found) in batch.iter().zip(look_up(cluster, batch).await?) {
            match found {
                Ok(live) => objects.extend(live.and_then(|live| Object::parse(key, live.value()))),
                Err(reason) => {
                    tracing::warn!("WARNING: cannot check {}: {reason}", key.in_quotes())
                }
            }
        }
    }
    Ok(objects)
}

struct MemberSpace {
    space: Space,
    revision: i64,
}

/// A full member makes the whole cluster read-only. Returns false if no member reports its space.
pub async fn check_space(undo: &Undo, cluster: &Cluster) -> Result<bool, Fatal> {
    let members = cluster.endpoints().iter().map(|url| async {
        let member = cluster.member(url);
        let status = timeout(STATUS_WITHIN, member.try_status()).await.ok()?.ok()?;
        Some(MemberSpace { space: Space::of(&member, &status).await?, revision: status.revision.0 })
    });
    let members = join_all(members).await.into_iter().flatten();
    let Some(MemberSpace { space, revision }) = members.min_by_key(|member| member.space.free())
    else {
        return Ok(false);
    };
    let records = undo.pending().map(|item| {
        let bytes = (item.key.len() + item.wanted.value_bytes) as u64 + RECORD_BYTES;
        Space::taken_by(bytes).min(bytes + PAGE_BYTES)
    });
    let needed: u64 = records.sum();
    let for_other_clients = needed.min(space.quota / 10);
    if needed + for_other_clients <= space.free() {
        return Ok(true);
    }
    let needed = HumanBytes(needed + for_other_clients);
    let free = HumanBytes(space.free());
    Err(fatal![
        Cause::Failed,
        "the keys need {needed}, including a reserve, but only {free} of the primary's quota is \
         free",
        hint = "deleted values take space until a compaction, which does not affect the archive: ",
        Command::etcdctl(Side::Primary, "compaction --physical").arg(revision),
        hint = "an idle cluster may report the freed space only after ",
        Command::etcdctl(Side::Primary, "defrag"),
        hint = "or select fewer keys, or raise --quota-backend-bytes"
    ]
    .with_id("primary-too-small"))
}
