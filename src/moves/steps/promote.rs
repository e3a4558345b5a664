//! The steps that only a failover has: recovers what is left of a lost primary, and keeps a primary
//! that is not lost from accepting writes.

use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::message;
use etcd_syncer_command::old_primary::freeze_alarms::{self, frozen_by};
use etcd_syncer_command::sites::record_divergence;
use etcd_syncer_net::client::log_if_slow;
use etcd_syncer_replica::standby::EtcdStandby;
use etcd_syncer_replica::{Promoting, Replica};
use etcd_syncer_roles::{End, Survey};
use etcd_syncer_source::watch;
use etcd_syncer_status::Writability;

use super::detect_primary_return::{LostPrimary, returned, unless_returned};
use super::recover_entries::recover_entries;
use super::refuse_live_primary::check_primary_is_lost;
use super::{take_over, wait_for_instance};
use crate::archive_recovery::recover_from_archive::{Recovered, recover_from_archive};
use crate::context::assessment::{Assessment, require_free_space, unguarded_warning};
use crate::context::clusters::Clusters;
use crate::report::promotion::ArchiveEnd;
use crate::report::step_timings::StepLog;

const NOT_GUARDED: &str = "the old primary is not guarded: it was made a standby, or an earlier \
                           version promoted this cluster";

/// Writes what is left of the primary to the standby.
pub(crate) async fn recover(
    clusters: &Clusters,
    assessment: &Assessment,
    archive_end: Option<ArchiveEnd>,
    lost_primary: Option<&LostPrimary>,
    steps: &mut StepLog<'_>,
) -> Result<Recovered, Fatal> {
    let mut standby = clusters.standby().await?;
    require_free_space(&mut standby).await?;
    // The preflight checks have found every write in the standby, and the last step repeats that.
    if assessment.moves_stopped_keys {
        return Ok(Recovered::default());
    }
    if assessment.is_unguarded {
        steps.warning("no-active-instance", unguarded_warning());
    }
    // The primary may have returned while the operator read the findings.
    log_if_slow(
        "checking that the primary is lost",
        check_primary_is_lost(clusters, assessment, &mut standby),
    )
    .await?;
    let waiting = wait_for_instance::wait_until_idle(
        &mut standby,
        &clusters.stream,
        &assessment.primary,
        clusters.force,
    );
    let waiting = log_if_slow("waiting for replication to stop", waiting);
    // Replication from a primary that has returned never stops.
    let index = unless_returned(lost_primary, waiting).await.ok_or_else(returned)??;
    steps.progress("replication-stopped", format!("replication has stopped at index {index}"));
    let entries = recover_entries(clusters, assessment, steps).await?;
    let revision = Revision(assessment.primary.revision().unwrap_or_default());
    // A frozen primary has accepted no later write. One that accepts writes may have lost its data.
    if assessment.checkpoint.frozen.is_some() {
        return Ok(Recovered { entries, revision, ..Recovered::default() });
    }
    let archived = recover_from_archive(clusters, archive_end, steps).await?;
    // The archive of a primary that continues is always ahead, which --force has accepted.
    let continues =
        assessment.primary.accepts_writes() && revision >= assessment.checkpoint.revision;
    Ok(Recovered {
        entries: entries + archived.entries,
        revision: revision.max(archived.revision),
        missing: archived.missing,
        shortfall: archived.shortfall.filter(|_| !clusters.recovery.accepts_loss && !continues),
    })
}

pub(crate) async fn take_stream(
    clusters: &Clusters,
    recovered: &Recovered,
    steps: &mut StepLog<'_>,
) -> Result<Replica<EtcdStandby>, Fatal> {
    // A failure in the previous step would cancel the recovery of other streams, which a second
    // attempt with --accept-loss would then skip.
    if let Some(shortfall) = &recovered.shortfall {
        return Err(fatal![
            Cause::Failed,
            shortfall,
            hint = "to open the standby with what has been recovered, pass --accept-loss"
        ]
        .with_id("recovery-incomplete"));
    }
    let mut replica = take_over::take_stream(clusters, steps).await?;
    // Record how far the primary was: its members may be gone at a second attempt.
    replica.record_backlog_to(recovered.revision);
    if let Some(step) = watch::unknown_ttls(&replica) {
        steps.warning("lease-ttls-unknown", step);
    }
    Ok(replica)
}

/// Freezes the primary where `--fence-primary` applies, or the promotion relies on it.
pub(crate) async fn secure_primary(
    clusters: &Clusters,
    assessment: &Assessment,
    promoting: &mut Promoting<EtcdStandby>,
    steps: &mut StepLog<'_>,
) -> Result<(), Fatal> {
    promoting.confirm_frozen(assessment.checkpoint.frozen);
    if clusters.standby.topology().is_pair() && assessment.primary.accepts_writes() {
        let survey = clusters.surveyor().read().await;
        mark_if_diverged(clusters, &survey, steps).await;
    }
    if clusters.handover.fencing.applies_to(&assessment.checkpoint.scope) {
        if !promoting.fence_primary().await? {
            steps.warning("fence-primary-ignored", NOT_GUARDED);
        } else if assessment.primary.accepts_writes() {
            match freeze_primary(clusters, assessment).await {
                Ok(()) => steps
                    .progress("primary-frozen", "froze the primary: it no longer accepts writes"),
                Err(error) => steps.warning(
                    "primary-not-frozen",
                    message!["COULD NOT FREEZE THE PRIMARY: ", error, hint = "stop its members"],
                ),
            }
        } else if assessment.primary.writability() == Writability::UNVERIFIABLE {
            let why = assessment.primary.problems();
            steps.warning(
                "primary-not-frozen",
                message!["DID NOT FREEZE THE PRIMARY: ", why, hint = "stop its members"],
            );
        } else if assessment.is_open() && assessment.primary.writability() != Writability::FROZEN {
            // A first failover expects a lost primary, but a repetition may be meant to freeze it.
            steps.warning(
                "primary-not-frozen",
                message![
                    "DID NOT FREEZE THE PRIMARY: no quorum of its members was reached",
                    hint = "if they are running, stop them"
                ],
            );
        }
    }
    if promoting.record().is_open() {
        return Ok(());
    }
    // The switchover that froze the primary may still be running, and may clear its own alarms.
    if assessment.primary.writability() == Writability::FROZEN
        && let Err(error) = freeze_primary(clusters, assessment).await
    {
        let what = message!["did not add this command's alarms to the primary: ", error];
        steps.detail("freeze-not-shared", what);
    }
    Ok(())
}

/// The replaced site may be a standby that is ahead of the chosen one. Unless that is recorded,
/// `rejoin` would later take it for a valid standby.
pub(crate) async fn mark_if_diverged(
    clusters: &Clusters,
    survey: &Survey,
    steps: &mut StepLog<'_>,
) {
    if let Some(replaced) = clusters.primary.as_ref().filter(|_| survey.topology.is_pair())
        && let Err(error) = record_divergence(survey, End::Source, replaced).await
    {
        let text = message!["cannot write to ", survey.source.name, ": ", error];
        steps.warning("divergence-not-recorded", text);
    }
}

/// Raises this command's alarms. A failover never waits for the primary, so the caller only reports
/// a failure.
async fn freeze_primary(clusters: &Clusters, assessment: &Assessment) -> Result<(), Fatal> {
    let member = clusters.own_freeze(assessment.cluster);
    let freezing = clusters.group.freeze_once(async || {
        // Other endpoints may lead to any cluster by now; preflight has verified this one.
        let endpoint = assessment.primary.furthest().map(|member| member.endpoint);
        let denied = || fatal![Cause::Failed, "no member accepts --primary-user"];
        let endpoint = endpoint.ok_or_else(denied)?;
        let primary = clusters.connect_primary().await?.member(endpoint);
        if assessment.primary.accepts_writes() {
            return freeze_alarms::raise_again(&primary, member).await;
        }
        if frozen_by(&primary.alarms().await?).is_empty() {
            Err(fatal![Cause::Failed, "no switchover freezes it"])
        } else {
            freeze_alarms::raise(&primary, member).await
        }
    });
    freezing.await
}
