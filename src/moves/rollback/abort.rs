//! Implements `promote --abort` and `switch --abort`: restores the standby's checkpoint and
//! unfreezes the primary. This is possible only until the standby accepts writes.

use std::time::Duration;

use etcd_client::AlarmType;
use etcd_syncer_base::etcd::ids::{ClusterId, MemberId};
use etcd_syncer_base::exit::{Aftermath, Cause, Fatal, fatal};
use etcd_syncer_base::text::{Command, ToMessage as _, message};
use etcd_syncer_command::old_primary::freeze_alarms::{self, half_frozen_by, is_out_of_space};
use etcd_syncer_command::old_primary::primary_status::PrimaryStatus;
use etcd_syncer_command::stream::standby_login::StandbyConnection;
use etcd_syncer_model::ledger::checkpoint::Promotion;
use etcd_syncer_model::pipeline::freeze;
use etcd_syncer_replica::StoredRecord;

use crate::context::clusters::Clusters;
use crate::context::freezes::disarm_hint;
use crate::end_stuck_step::limit;
use crate::report::step_timings::{FinishedStep, StepLog};
use crate::step_order_and_deadlines::MoveKind;
use crate::steps::take_over;
use crate::steps::unfreeze_lock::acquire_unfreeze_lock;

/// Detaching the keys takes as long as attaching them.
const RESTORE_DEADLINE: Duration = Duration::from_secs(600);

/// A standby that has no unfinished promotion any more.
struct Undone {
    cluster: ClusterId,
    /// True if the primary was frozen for this standby.
    was_frozen: bool,
}

/// Aborts a switchover or a failover, unless the standby is already open for clients.
///
/// # Errors
/// [`Fatal`]; running the same command again resumes the abort.
pub(crate) async fn abort_promotion(
    clusters: &Clusters,
    kind: MoveKind,
    mut show: impl FnMut(&FinishedStep),
) -> Result<(), Fatal> {
    let mut steps = StepLog::new(&mut show);
    // After any failure in the standby, the operator still needs a way to unfreeze the primary.
    let in_standby = |error: Fatal| with_unfreeze_hint(clusters, &error);
    loop {
        let undone = undo_all(clusters, &mut steps).await;
        let Some(Undone { cluster, was_frozen }) = undone.map_err(in_standby)? else {
            return Err(fatal![
                Cause::Failed,
                "cannot abort: the standby already accepts writes, and clients may have \
                           written to it"
            ]
            .with_aftermath(Aftermath::StandbyOpen));
        };
        if clusters.primary.is_none() {
            if was_frozen {
                return Err(fatal![
                    Cause::Failed,
                    "THE PRIMARY MAY STILL BE FROZEN",
                    hint = "run this command again with --primary-endpoints"
                ]
                .with_aftermath(Aftermath::PrimaryMayBeFrozen));
            }
            return Ok(());
        }
        if kind == MoveKind::Failover
            && !was_frozen
            && !PrimaryStatus::query(clusters.primary.as_ref()).await.has_quorum()
        {
            let what = message![
                "the primary is still unavailable",
                hint = "if it rejects writes after its return, run this command again"
            ];
            steps.warning("primary-not-checked", what);
            return Ok(());
        }
        let lock =
            acquire_unfreeze_lock(clusters).await.map_err(|failure| in_standby(failure.into()))?;
        let unfreezing = lock.finish(unfreeze_unless_fenced(clusters, cluster, &mut steps));
        if unfreezing.await? {
            return Ok(());
        }
    }
}

/// Extends an error from the primary.
fn still_frozen(error: Fatal) -> Fatal {
    fatal![
        error.cause,
        "the standby is not promoted, but THE PRIMARY MAY STILL BE FROZEN: ",
        error,
        hint = "run this command again",
        hint = "if the primary is lost, fail over with ",
        Command::syncer("promote")
    ]
    .with_aftermath(Aftermath::PrimaryMayBeFrozen)
}

/// Like `undo_in_standby`, for all streams of the command. Changes none if one is already open.
async fn undo_all(clusters: &Clusters, steps: &mut StepLog<'_>) -> Result<Option<Undone>, Fatal> {
    if clusters.promotions().await?.iter().any(Promotion::is_open) {
        return Ok(None);
    }
    let mut undone: Option<Undone> = None;
    for member in clusters.members() {
        let Some(Undone { cluster, was_frozen }) = undo_in_standby(&member, steps).await? else {
            return Ok(None);
        };
        undone = Some(Undone {
            cluster,
            was_frozen: was_frozen || undone.is_some_and(|earlier| earlier.was_frozen),
        });
    }
    Ok(undone)
}

/// Restores the checkpoint from before the promotion. Returns `None` if the standby is open.
async fn undo_in_standby(
    clusters: &Clusters,
    steps: &mut StepLog<'_>,
) -> Result<Option<Undone>, Fatal> {
    let StandbyConnection { mut standby, cluster, .. } = clusters.connect_standby().await?;
    let stored = clusters
        .stored_record(&mut standby)
        .await?
        .ok_or_else(|| clusters.no_stream_error(cluster))?;
    let was_frozen = stored.record.checkpoint().frozen.is_some();
    if let Some(promotion) = stored.promotion() {
        if promotion.record.is_open() {
            return Ok(None);
        }
        restore_checkpoint(clusters, promotion, steps).await?;
    }
    Ok(Some(Undone { cluster, was_frozen }))
}

/// Unfreezes the primary. Returns false instead if another command has fenced the standby since the
/// caller read its record.
async fn unfreeze_unless_fenced(
    clusters: &Clusters,
    cluster: ClusterId,
    steps: &mut StepLog<'_>,
) -> Result<bool, Fatal> {
    let promotions = clusters.promotions().await;
    if !promotions.map_err(|error| with_unfreeze_hint(clusters, &error))?.is_empty() {
        return Ok(false);
    }
    require_own_primary(clusters).await?;
    unfreeze(clusters, cluster, steps).await?;
    Ok(true)
}

/// Another primary may be frozen for the same standby, by a switchover that has finished.
async fn require_own_primary(clusters: &Clusters) -> Result<(), Fatal> {
    let mut standby = clusters.standby().await?;
    let expected = clusters.checkpoint(&mut standby).await?.primary;
    let status = async { clusters.connect_primary().await?.status().await };
    let found = status.await.map_err(still_frozen)?.cluster;
    if found == expected {
        return Ok(());
    }
    Err(fatal![
        Cause::ClusterMismatch,
        "--primary-endpoints belong to cluster {found}, but the stream's primary is {expected}, so \
         no cluster was unfrozen"
    ])
}

/// Undoes a promotion that has not opened the standby, so that replication can resume.
pub(crate) async fn restore_checkpoint(
    clusters: &Clusters,
    record: StoredRecord<Promotion>,
    steps: &mut StepLog<'_>,
) -> Result<(), Fatal> {
    let restoring =
        async { take_over::resume(clusters, record).await?.abort(clusters.user()).await };
    let doing = "restoring the checkpoint";
    let needs_snapshot = limit(restoring, doing, RESTORE_DEADLINE, Some(clusters)).await?;
    steps.progress(
        "checkpoint-restored",
        "restored the checkpoint: replication resumes if etcd-syncer is running",
    );
    if needs_snapshot {
        steps.warning(
            "keys-expired",
            message![
                "some keys expired with their leases, so replication continues from a snapshot",
                hint = "if the status keeps waiting for one once the primary accepts writes, ",
                clusters.connections().snapshot_remedy()
            ],
        );
    }
    Ok(())
}

/// Clears the alarms of all switchovers to this standby, including freezes of which only one of the
/// two alarms remains.
async fn unfreeze(
    clusters: &Clusters,
    standby: ClusterId,
    steps: &mut StepLog<'_>,
) -> Result<(), Fatal> {
    let is_own = |member: &MemberId| freeze::is_for(*member, standby, clusters.freeze_owner());
    let primary = clusters.connect_primary().await.map_err(still_frozen)?;
    let alarms = primary.alarms().await.map_err(still_frozen)?;
    let (own, others): (Vec<_>, Vec<_>) = half_frozen_by(&alarms).into_iter().partition(is_own);
    freeze_alarms::clear(&primary, &own).await.map_err(still_frozen)?;
    if !others.is_empty() {
        return Err(Clusters::frozen_for_another());
    }
    if own.is_empty() {
        steps.progress("primary-was-not-frozen", "the primary was not frozen");
    } else {
        steps.progress(
            "primary-unfrozen",
            message![unfrozen_state(&alarms), hint = "check that etcd-syncer is still running"],
        );
    }
    Ok(())
}

/// Describes a primary with these alarms once those of the freeze are cleared.
pub(super) fn unfrozen_state(alarms: &[(MemberId, AlarmType)]) -> &'static str {
    if alarms.iter().any(is_out_of_space) {
        "the primary is unfrozen (it is still out of space, and rejects puts)"
    } else {
        "the primary accepts writes again"
    }
}

/// Extends an error from the standby with instructions for unfreezing the primary manually. Only
/// the standby records whether it is open for clients, so etcd-syncer cannot decide this safely.
fn with_unfreeze_hint(clusters: &Clusters, error: &Fatal) -> Fatal {
    let message = match &clusters.primary {
        // Another command is running this promotion and may open the standby.
        Some(_) if error.cause.is_fenced() => error.to_message(),
        Some(_) => message![
            error,
            hint = "if the primary is frozen, and ONLY IF THE STANDBY WAS NEVER OPEN for writes, ",
            disarm_hint()
        ],
        None => error.to_message(),
    };
    Fatal::new(error.cause, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_primary_is_not_said_to_accept_writes() {
        let of_freeze = (freeze::member(ClusterId(1), "s", 1), AlarmType::Nospace);
        let full = (MemberId(7), AlarmType::Nospace);
        assert!(unfrozen_state(&[of_freeze]).contains("accepts writes"));
        assert!(!unfrozen_state(&[of_freeze, full]).contains("accepts writes"));
    }
}
