//! Checks that a cluster has the clients of an undo's keys, and the space for them. IO.

use std::time::Duration;

use etcd_syncer_archive::read::Reader;
use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{Command, Side};
use etcd_syncer_command::sites::Surveyor;
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_model::pipeline::freeze;
use etcd_syncer_net::client::{Cluster, Failure};
use etcd_syncer_replica::find_checkpoint;
use etcd_syncer_replica::standby::Space;
use etcd_syncer_roles::{Contents, End};
use futures_util::future::join_all;
use indicatif::HumanBytes;
use tokio::time::timeout;

use super::plan::{Item, Plan};

const PAGE_BYTES: u64 = 4096;
const STATUS_WITHIN: Duration = Duration::from_secs(3);

/// After a move, a configuration file still calls the old primary its primary. Returns false if the
/// user lacks the permissions to tell.
pub async fn check_is_primary(
    items: &[Item],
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
        scope.is_some_and(|scope| {
            items.iter().any(|item| scope.to_primary(&item.evidence.key).is_some())
        })
    });
    let is_known = is_frozen.is_ok() && is_standby.is_ok();
    let what = if is_frozen.or_else(unless_denied)? {
        "is frozen, because its clients were moved"
    } else if is_standby.or_else(unless_denied)? {
        "is a standby of these keys"
    } else {
        return Ok(is_known);
    };
    let remedy = if config.topology().is_pair() {
        "run the command again once the move has finished; it then finds the new primary"
    } else {
        "set --primary-endpoints to the current primary"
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

/// For a user who cannot read whether the cluster is a standby, which would revert the writes.
pub fn check_is_archived(reader: &Reader, id: ClusterId, name: &str) -> Result<(), Fatal> {
    if reader.whole_catalog().ranges().last().map(|range| range.timeline().cluster) == Some(id) {
        return Ok(());
    }
    Err(fatal![
        Cause::Failed,
        "{name} is not the archived cluster, and this user cannot read whether it is a standby",
        hint = "check --primary-endpoints",
        hint = "if the clients do use this cluster, pass --force"
    ]
    .with_id("not-the-primary"))
}

struct MemberSpace {
    space: Space,
    revision: i64,
}

/// A full member makes the whole cluster read-only. Returns false if no member reports its space.
pub async fn check_space(plan: &Plan, cluster: &Cluster) -> Result<bool, Fatal> {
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
    let records = plan.pending().map(|item| &item.evidence).map(|item| {
        let bytes = (item.key.len() + item.wanted.value_bytes) as u64 + Space::RECORD_BYTES;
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
