//! The preflight checks of `promote` and `switch`: inspects both clusters and decides whether the
//! standby may be promoted. Changes nothing.

use crate::command::old_primary;
use crate::command::primary_status::PrimaryStatus;
use crate::command::switchover::context::assessment::{
    Assessment, half_installed, require_free_space,
};
use crate::command::switchover::context::clusters::Clusters;
use crate::command::switchover::steps::recover_entries::{can_complete, check_survivor};
use crate::command::switchover::steps::refuse_live_primary::check_primary_is_lost;
use crate::command::switchover::steps::wait_for_instance;
use crate::exit::{Cause, Fatal};
use crate::ledger::checkpoint::{Checkpoint, StreamRecord};
use crate::pipeline::freeze::{self, GuardPolicy};
use crate::replica::read_guard_policy;
use crate::standby::{EtcdStandby, Leases as _, Standby as _, lock_lease_id};
use crate::text::{Command, message};

/// Inspects the standby and the primary, and fails if the standby must not be promoted.
pub(crate) async fn assess(clusters: &Clusters) -> Result<Assessment, Fatal> {
    let (mut standby, cluster) = clusters.standby().await?;
    let record = clusters.record(&mut standby).await?;
    let (mut checkpoint, promotion) =
        match record.ok_or_else(|| clusters.no_stream_error(cluster))? {
            (StreamRecord::Following(checkpoint), _) => (checkpoint, None),
            (StreamRecord::Promoted(record), guard) => {
                (record.checkpoint.clone(), Some((record, guard)))
            }
        };
    let mut primary = PrimaryStatus::query(clusters.primary.as_ref()).await;
    let is_open = matches!(&promotion, Some((record, _)) if record.is_open());
    if is_open {
        primary.disregard_new_primary(cluster);
        Box::pin(disregard_rebuilt(
            clusters,
            &checkpoint,
            &mut primary,
            &mut standby,
        ))
        .await?;
    }
    // The primary may have been unfrozen since, which the checkpoint does not show.
    let frozen = checkpoint.frozen;
    let is_unchanged = primary.revision() <= Some(checkpoint.revision.0);
    checkpoint.frozen = frozen.filter(|by| is_open || primary.is_frozen_by(*by) && is_unchanged);
    // A missing instance does not prevent a failover, so an error only omits the warning.
    let is_unguarded = clusters.handover.fences_primary
        && promotion.is_none()
        && standby.is_granted(lock_lease_id(&clusters.stream)).await == Ok(false);
    let assessment = Assessment {
        is_unguarded,
        cluster,
        checkpoint,
        promotion,
        primary,
    };
    let will_be_whole = assessment.promotion.is_some()
        || assessment.checkpoint.is_consistent()
        || can_complete(clusters, &assessment)
        || wait_for_instance::is_being_completed(&mut standby, &clusters.stream).await?;
    check(clusters, &assessment, will_be_whole)?;
    match is_open {
        true => {
            check_not_replaced(&mut standby).await?;
            check_still_frozen(clusters, &assessment, &mut standby).await?;
        }
        false => check_primary_is_lost(clusters, &assessment.primary, &mut standby).await?,
    }
    if clusters.handover.fences_primary && assessment.primary.accepts_writes() {
        let primary = clusters.connect_primary().await?;
        primary.require_root().await.map_err(|error| {
            error.followed_by("; hint: --fence-primary needs a --primary-user with role root")
        })?;
    }
    if assessment.promotion.is_none() {
        check_emptied(clusters, &assessment)?;
        check_survivor(clusters, &assessment)?;
        require_free_space(&mut standby).await?;
        if !clusters.surroundings.keeps_history {
            check_may_compact(&mut standby).await?;
        }
    }
    Ok(assessment)
}

/// Keeps a cluster that was emptied since the promotion from being taken for the old primary.
async fn disregard_rebuilt(
    clusters: &Clusters,
    last: &Checkpoint,
    primary: &mut PrimaryStatus,
    standby: &mut EtcdStandby,
) -> Result<(), Fatal> {
    if !primary.accepts_writes() || primary.furthest().is_none() {
        return Ok(());
    }
    let sample = old_primary::read_sample(standby, &clusters.stream).await?;
    let old = clusters.connect_primary().await?;
    let found = old.is_old_primary(&sample, last).await;
    if !found.map_err(|failure| old.fatal("read", &failure))? {
        primary.disregard(last.primary, "has none of the old primary's data");
    }
    Ok(())
}

/// Fails for a promoted cluster that a later switchover has frozen, as happens when an old command
/// is repeated from the shell's history.
async fn check_not_replaced(standby: &mut EtcdStandby) -> Result<(), Fatal> {
    let alarms = standby.alarms().await?;
    if !alarms.iter().any(|(member, _)| freeze::is_member(*member)) {
        return Ok(());
    }
    let message = "the cluster at --standby-endpoints was promoted earlier, and a later switchover \
                   froze it: DO NOT CLEAR ITS ALARMS; hint: to move clients to it again, first \
                   make it a standby with `etcd-syncer switch --back`";
    Err(Fatal::new(Cause::Failed, message))
}

/// Fails if an old primary that is meant to stay frozen accepts writes.
async fn check_still_frozen(
    clusters: &Clusters,
    assessment: &Assessment,
    standby: &mut EtcdStandby,
) -> Result<(), Fatal> {
    if clusters.handover.fences_primary || !assessment.primary.accepts_writes() {
        return Ok(());
    }
    if read_guard_policy(standby, &clusters.stream).await? != Some(GuardPolicy::Freeze) {
        return Ok(());
    }
    let message = message![
        "SPLIT BRAIN: the promoted standby and the old primary both accept writes; hint: stop the \
         old primary's members, or freeze it with ",
        Command::syncer("promote --fence-primary")
    ];
    Err(Fatal::new(Cause::Failed, message))
}

/// Newer etcd versions allow only role root to compact. A promotion compacts after it has fenced
/// the stream, so the permission is checked in advance.
pub async fn check_may_compact(standby: &mut EtcdStandby) -> Result<(), Fatal> {
    // This compacts nothing: etcd rejects a future revision even for a user with permission.
    match standby.compact(i64::MAX).await {
        Err(failure) if failure.is_permission_denied() => {
            let message = message![
                "a promotion compacts the standby, and the standby denies that: ",
                failure
            ];
            Err(Fatal::new(Cause::StandbyRefuses, message))
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Fails if the standby was emptied and has not caught up with its earlier index, and neither a
/// member nor a data directory can supply the rest.
fn check_emptied(clusters: &Clusters, assessment: &Assessment) -> Result<(), Fatal> {
    let (index, before) = (
        assessment.checkpoint.index,
        assessment.checkpoint.index_before_reset,
    );
    let is_missing = index < before && assessment.primary.index().is_none_or(|last| last < before);
    if is_missing && clusters.recovery.data_dirs.is_empty() && !clusters.recovery.accepts_loss {
        let message = format!(
            "the standby was emptied and is being refilled from the primary's first entry: it has \
             reached index {index}, but was at {before} before; hint: pass reachable members of \
             the primary with --primary-endpoints, or data directories of stopped members with \
             --data-dir; hint: to promote without the remaining entries, pass --accept-loss"
        );
        return Err(Fatal::new(Cause::CannotResume, message));
    }
    Ok(())
}

/// Fails if the primary is the wrong cluster or is frozen for another standby, or if a
/// half-installed snapshot cannot be completed.
fn check(clusters: &Clusters, assessment: &Assessment, will_be_whole: bool) -> Result<(), Fatal> {
    let expected = assessment.checkpoint.primary;
    if let Some(other) = assessment
        .primary
        .statuses()
        .find(|status| status.cluster != expected)
    {
        let message = format!(
            "--primary-endpoints belong to cluster {}, but the stream's primary is {expected}",
            other.cluster
        );
        return Err(Fatal::new(Cause::ClusterMismatch, message));
    }
    let promotion = assessment.promotion.as_ref();
    if promotion.is_some_and(|(record, _)| record.is_open()) {
        return Ok(());
    }
    if !will_be_whole && !clusters.recovery.accepts_loss {
        return Err(half_installed(&assessment.checkpoint, clusters));
    }
    let is_for_another = assessment
        .primary
        .is_frozen_for_another(|by| clusters.owns_freeze(by, assessment.cluster));
    if is_for_another && !clusters.force {
        let error = Clusters::frozen_for_another();
        return Err(error.followed_by("; hint: if that standby is also lost, pass --force"));
    }
    Ok(())
}
