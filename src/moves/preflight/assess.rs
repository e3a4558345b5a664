//! The preflight checks of `promote` and `switch`: inspects both clusters and decides whether the
//! standby may be promoted. Neither cluster is changed.

use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::message;
use etcd_syncer_command::old_primary::freeze_alarms::{fencing_doubt, require_auth_kept};
use etcd_syncer_command::old_primary::identity_and_leases::{
    self, Identity, Replaced, UNKNOWN_CLUSTER,
};
use etcd_syncer_command::old_primary::primary_status::{PrimaryStatus, QueryError, ReportedStatus};
use etcd_syncer_command::probes::compaction_permission::check_may_compact;
use etcd_syncer_command::stream::standby_login::StandbyConnection;
use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_model::pipeline::freeze::GuardPolicy;
use etcd_syncer_model::pipeline::plan::auth::ROOT;
use etcd_syncer_net::client::log_if_slow;
use etcd_syncer_replica::read_guard_policy;
use etcd_syncer_replica::standby::{EtcdStandby, Leases as _, lock_lease_id};
use etcd_syncer_roles::Survey;
use futures_util::future::{FutureExt as _, try_join};

use super::direction::check_direction;
use super::last_contact::find_lost_contact;
use crate::archive_recovery::open_archive::{ArchiveFindings, archive_can_complete, check_archive};
use crate::archive_recovery::refuse_growing_archive;
use crate::context::assessment::{Assessment, not_promotable, require_free_space, split_brain};
use crate::context::clusters::Clusters;
use crate::context::lost_contact::LostContact;
use crate::step_order_and_deadlines::MoveKind;
use crate::steps::grant_writes::check_may_grant;
use crate::steps::recover_entries::{can_complete, check_data_dirs_are_usable, check_survivor};
use crate::steps::refuse_live_primary::check_primary_is_lost;
use crate::steps::{refuse_changed_keys, wait_for_instance};

const OR_STOP: &str = "or stop the primary's members, or pass --fence-primary=false";

/// What the checks found about a standby that may be promoted.
pub(crate) struct Promotable {
    pub(crate) assessment: Assessment,
    pub(crate) archive: ArchiveFindings,
}

/// Inspects both clusters and the archive, and fails if the standby must not be promoted.
pub(crate) async fn assess(clusters: &Clusters, kind: MoveKind) -> Result<Promotable, Fatal> {
    let StandbyConnection { mut standby, cluster, .. } = clusters.connect_standby().await?;
    let stored = clusters.stored_record(&mut standby).await?;
    if stored.is_none() && !clusters.standby.topology().is_pair() {
        return Err(clusters.no_stream_error(cluster));
    }
    let mut primary = PrimaryStatus::query(clusters.primary.as_ref()).await;
    let survey = check_direction(clusters, &primary, kind).await?;
    let stored = stored.ok_or_else(|| clusters.no_stream_error(cluster))?;
    let mut checkpoint = stored.record.checkpoint().clone();
    let promotion = stored.promotion();
    let is_open = promotion.as_ref().is_some_and(|stored| stored.record.is_open());
    let mut expected = checkpoint.primary;
    if is_open {
        primary.disregard_new_primary(cluster);
        expected = identify_old_primary(clusters, &survey, &checkpoint, &mut primary).await?;
    }
    let may_ignore = kind == MoveKind::Failover && clusters.force;
    require_cluster(&mut primary, expected, may_ignore)?;
    // The primary may have been unfrozen since, which the checkpoint does not show.
    let frozen = checkpoint.frozen;
    let is_unchanged = primary.revision() <= Some(checkpoint.revision.0);
    checkpoint.frozen = frozen.filter(|by| is_open || primary.is_frozen_by(*by) && is_unchanged);
    let furthest = primary.furthest().map(|member| member.status).zip(frozen);
    let are_survivors_frozen =
        is_unchanged && furthest.is_some_and(|(status, by)| status.frozen_by.contains(&by));
    // A missing instance does not prevent a failover, so an error only omits the warning.
    let is_unguarded = clusters.handover.fencing.applies_to(&checkpoint.scope)
        && promotion.is_none()
        // Until a rejoin has ended, the instances wait without the lock.
        && !checkpoint.is_rejoining()
        && standby.is_granted(lock_lease_id(&clusters.stream)).await == Ok(false);
    let moves_stopped_keys = clusters.handover.are_clients_stopped
        && !clusters.force
        && clusters.may_leave_other_keys(&checkpoint)
        && primary.accepts_writes();
    let mut assessment = Assessment {
        moves_stopped_keys,
        lost_contact: LostContact::default(),
        chosen_at: survey.next_choice(clusters.clock.unix_seconds()),
        repeats_blindly: survey.repeats_blindly(),
        has_leftover_freeze: kind == MoveKind::Failover && survey.has_leftover_freeze(),
        is_unguarded,
        are_survivors_frozen,
        cluster,
        checkpoint,
        promotion,
        primary,
    };
    // Both can wait for seconds. A refusal takes precedence, and does not wait for the archive.
    let ((), archive) = try_join(
        require_promotable(clusters, &assessment, &mut standby),
        preview_archive(clusters, &assessment, kind).map(Ok),
    )
    .await?;
    // An instance signals its last contact only once that contact has ended.
    if kind == MoveKind::Failover {
        assessment.lost_contact =
            find_lost_contact(standby.cluster(), &clusters.stream, &assessment).await?;
    }
    if needs_password(clusters, &assessment, kind) {
        standby.cluster().check_password().await?;
    }
    Ok(Promotable { assessment, archive: archive? })
}

/// Only a failover from a primary that was not frozen can find later writes in the archive.
async fn preview_archive(
    clusters: &Clusters,
    assessment: &Assessment,
    kind: MoveKind,
) -> Result<ArchiveFindings, Fatal> {
    let checkpoint = &assessment.checkpoint;
    if kind == MoveKind::Switchover || assessment.is_open() || assessment.has_every_write() {
        return Ok(ArchiveFindings::default());
    }
    let is_fenced = assessment.promotion.is_some();
    let mut findings = Box::pin(check_archive(clusters, checkpoint, is_fenced)).await?;
    let checking = Box::pin(refuse_growing_archive::check(clusters, assessment, &findings));
    let doubt = log_if_slow("watching the archive for new writes", checking).await?;
    findings.warnings.extend(doubt);
    Ok(findings)
}

/// True if a move must not start as the client certificate's user, who could fence the stream, but
/// neither finish nor abort the promotion. A failover that replaces no user may still succeed.
fn needs_password(clusters: &Clusters, assessment: &Assessment, kind: MoveKind) -> bool {
    let user = clusters.exclusive_user(&assessment.checkpoint);
    let replaces_user = user.is_some_and(|user| user != ROOT);
    assessment.promotion.is_none() && (kind == MoveKind::Switchover || replaces_user)
}

async fn require_promotable(
    clusters: &Clusters,
    assessment: &Assessment,
    standby: &mut EtcdStandby,
) -> Result<(), Fatal> {
    check_data_dirs_are_usable(clusters, assessment)?;
    let will_be_complete = assessment.promotion.is_some()
        || assessment.checkpoint.is_promotable()
        || can_complete(clusters, assessment)
        || wait_for_instance::is_being_completed(standby, &clusters.stream).await?
        || !assessment.primary.accepts_writes()
            && archive_can_complete(clusters, &assessment.checkpoint).await;
    check_may_open(clusters, assessment, will_be_complete)?;
    if assessment.is_open() {
        check_still_frozen(clusters, assessment, standby).await?
    } else {
        check_primary_is_lost(clusters, assessment, standby).await?
    }
    if assessment.moves_stopped_keys {
        Box::pin(refuse_changed_keys::check_before_move(clusters, assessment, standby)).await?;
    }
    check_may_freeze(clusters, assessment).await?;
    if assessment.promotion.is_none() {
        check_emptied(clusters, assessment)?;
        check_survivor(clusters, assessment)?;
        check_may_grant(clusters, assessment, standby).await?;
        // A freeze raises NOSPACE too. The failover checks again once it has cleared that alarm.
        if !assessment.has_leftover_freeze {
            require_free_space(standby).await?;
        }
        if !clusters.sharing.keeps_history {
            check_may_compact(standby).await?;
        }
    }
    Ok(())
}

/// Fails if a primary that accepts writes is to be frozen, and that is impossible or may stop the
/// clients of other keys. A lost primary is never queried.
async fn check_may_freeze(clusters: &Clusters, assessment: &Assessment) -> Result<(), Fatal> {
    let fencing = clusters.handover.fencing;
    let checkpoint = &assessment.checkpoint;
    if !fencing.applies_to(&checkpoint.scope) || !assessment.primary.accepts_writes() {
        return Ok(());
    }
    let primary = clusters.connect_primary().await?;
    if checkpoint.source.traits().may_have_namespace
        && let Some(doubt) = fencing_doubt(&primary, fencing).await
    {
        return Err(Fatal::new(Cause::Failed, doubt));
    }
    primary.require_root().await.map_err(|error| {
        error
            .with_hint("freezing the primary needs a --primary-user with role root")
            .with_hint(OR_STOP)
    })?;
    let unchecked = clusters.handover.unchecked_auth;
    require_auth_kept(&primary, unchecked).await.map_err(|error| error.with_hint(OR_STOP))
}

/// Identifies the cluster at the old primary's endpoints as the guard does, so that no other is
/// frozen. Returns the old primary's id, which a restore may have changed.
pub(crate) async fn identify_old_primary(
    clusters: &Clusters,
    survey: &Survey,
    last: &Checkpoint,
    primary: &mut PrimaryStatus,
) -> Result<ClusterId, Fatal> {
    let Some(ReportedStatus { endpoint, status }) = primary.serving() else {
        return Ok(last.primary);
    };
    let found = status.cluster;
    let StandbyConnection { mut standby, cluster: new_primary, .. } =
        clusters.connect_standby().await?;
    if !primary.accepts_writes() {
        let is_own = status.frozen_by.iter().any(|by| clusters.owns_freeze(*by, new_primary));
        return Ok(if is_own || survey.topology.is_pair() { found } else { last.primary });
    }
    let replaced = Replaced {
        survey,
        last,
        sample: &identity_and_leases::read_sample(&mut standby, &clusters.stream).await?,
    };
    let old = clusters.connect_primary().await?.member(endpoint);
    let identity = replaced.identify(&old, status).await;
    let why = match identity.map_err(|failure| old.fatal("read", &failure))? {
        Identity::OldPrimary => return Ok(found),
        Identity::Rejoined => QueryError::Silent("has rejoined".into()),
        Identity::Empty => QueryError::Silent("has none of the old primary's data".into()),
        Identity::Unknown => QueryError::Rejected(UNKNOWN_CLUSTER.into()),
    };
    primary.disregard(if survey.topology.is_pair() { found } else { last.primary }, &why);
    Ok(last.primary)
}

/// Fails if an endpoint belongs to another cluster, or with `may_ignore` disregards its response.
fn require_cluster(
    primary: &mut PrimaryStatus,
    expected: ClusterId,
    may_ignore: bool,
) -> Result<(), Fatal> {
    let found = primary.statuses().map(|status| status.cluster);
    for other in Vec::from_iter(found.filter(|cluster| *cluster != expected)) {
        if !may_ignore {
            return Err(fatal![
                Cause::ClusterMismatch,
                "--primary-endpoints belong to cluster {other}, but the stream's primary is \
                 {expected}",
                hint = "correct the URLs",
                hint = "if the primary was lost and rebuilt there, stop those members before a \
                        failover, or fail over with --force"
            ]);
        }
        primary.disregard(other, &QueryError::Rejected(message!["belongs to cluster {other}"]));
    }
    Ok(())
}

/// Fails if an old primary that is meant to stay frozen accepts writes.
async fn check_still_frozen(
    clusters: &Clusters,
    assessment: &Assessment,
    standby: &mut EtcdStandby,
) -> Result<(), Fatal> {
    let fences_primary = clusters.handover.fencing.applies_to(&assessment.checkpoint.scope);
    if fences_primary || !assessment.primary.accepts_writes() {
        return Ok(());
    }
    if read_guard_policy(standby, &clusters.stream).await? != Some(GuardPolicy::Freeze) {
        return Ok(());
    }
    Err(split_brain())
}

/// Fails if the standby was emptied and has not caught up with its earlier index, and neither a
/// member nor a data directory can supply the rest.
fn check_emptied(clusters: &Clusters, assessment: &Assessment) -> Result<(), Fatal> {
    let index = assessment.checkpoint.index;
    let before = assessment.checkpoint.index_before_reset;
    let is_missing = index < before && assessment.primary.index().is_none_or(|last| last < before);
    if is_missing && clusters.recovery.data_dirs.is_empty() && !clusters.recovery.accepts_loss {
        return Err(fatal![
            Cause::CannotResume,
            "the standby was emptied and is being refilled from the primary's first entry: it has \
             reached index {index}, but was at {before} before",
            hint = "pass reachable members of the primary with --primary-endpoints, or data \
                    directories of stopped members with --data-dir",
            hint = "to promote without the remaining entries, pass --accept-loss"
        ]);
    }
    Ok(())
}

/// Fails if the primary is frozen for another standby, or if a half-installed snapshot or a rejoin
/// cannot be completed.
fn check_may_open(
    clusters: &Clusters,
    assessment: &Assessment,
    will_be_complete: bool,
) -> Result<(), Fatal> {
    if assessment.is_open() {
        return Ok(());
    }
    if !will_be_complete && !clusters.recovery.accepts_loss {
        return Err(not_promotable(&assessment.checkpoint, clusters));
    }
    let is_for_another =
        assessment.primary.is_frozen_for_another(|by| clusters.owns_freeze(by, assessment.cluster));
    if is_for_another && !clusters.force {
        let error = Clusters::frozen_for_another();
        return Err(error.with_hint("if that standby is also lost, pass --force"));
    }
    Ok(())
}
