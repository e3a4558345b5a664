//! Implements `etcd-syncer promote`, the failover: recovers what is left of a lost primary, fences
//! the stream and opens the standby for clients. `switch` reuses the steps that follow the fence.

use etcd_client::AlarmType;
use futures_util::future::{self, OptionFuture};

use super::assessment::{
    Assessment, HALF_INSTALLED_WARNING, backlog, half_installed, require_free_space,
};
use super::client_impact::ClientImpact;
use super::clusters::Clusters;
use super::elevated_user::ElevatedUser;
use super::group::Stage;
use super::hold_leases::renew_in_background;
use super::hook::{self, HookReport};
use super::open_in_step::{enable_auth_in_step, open_in_step};
use super::recover_entries::recover_entries;
use super::refuse_live_primary::check_primary_is_lost;
use super::report::PromotionReport;
use super::step_timings::{FinishedStep, Outcome, Steps};
use super::thaw_lock::{require_no_writes, wait_for_thaw};
use super::{open_standby, refuse_stray_writes, wait_for_instance};
use crate::client::log_if_slow;
use crate::etcd::ids::{MemberId, RaftIndex, Revision};
use crate::etcd::plural::pluralize;
use crate::exit::{Exit, Fatal};
use crate::ledger::checkpoint::Checkpoint;
use crate::replica::{self, PADDING_MAX, Promoting, ReplicaStatus};
use crate::source::watch;
use crate::standby::{Auth as _, EtcdStandby, Leases, Standby};

/// The most entries that are written to raise the raft index while clients wait: about five
/// seconds.
const INDEX_RAISED_MAX: u64 = 50_000;

pub(super) const FENCED: &str = "fenced the standby against further replication";
const NOT_GUARDED: &str = "ignored --fence-primary: the old primary was made a standby, or an \
                           earlier version promoted this cluster";
const AUTH_KEPT: &str =
    "left auth enabled, although the primary had it disabled at the last replicated entry";

/// Promotes the standby that `preflight` inspected. `show` is called for each finished step.
///
/// # Errors
/// [`Fatal`]; running the same command again resumes the promotion.
pub(super) async fn promote(
    clusters: &Clusters,
    assessment: &Assessment,
    mut show: impl FnMut(&FinishedStep),
) -> Result<PromotionReport, Fatal> {
    match Box::pin(run_promotion(clusters, assessment, Steps::new(&mut show))).await {
        // A competing command that took over the stream writes its record only in its next step.
        Err(error) if error.exit == Exit::Fenced => {
            Err(concurrent_promotion(clusters).await.unwrap_or_else(|| {
                let message = format!(
                    "another command took over the stream: {error}; hint: run this command again"
                );
                Fatal::new(error.exit, message)
            }))
        }
        done => done,
    }
}

/// The error to report if another command has started or finished a promotion of this standby.
pub(super) async fn concurrent_promotion(clusters: &Clusters) -> Option<Fatal> {
    let (_, mut standby, _) = clusters.connect_standby().await.ok()?;
    let (record, _) = clusters.promotion(&mut standby).await.ok()??;
    let what = if record.is_open() {
        "has just promoted this standby, which now accepts writes"
    } else {
        "is promoting this standby"
    };
    let message = format!("another command {what}; hint: run this command again to see the result");
    Some(Fatal::new(Exit::Fenced, message))
}

/// Like `promote`, but does not explain errors that a concurrent promotion causes; the caller uses
/// [`concurrent_promotion`] for that.
pub(super) async fn run_promotion(
    clusters: &Clusters,
    assessment: &Assessment,
    mut steps: Steps<'_>,
) -> Result<PromotionReport, Fatal> {
    let (standby, _) = clusters.standby().await?;
    let mut brought_over = 0;
    let mut promoting = match &assessment.promotion {
        Some(record) => {
            let resuming = Promoting::resume(standby, &clusters.stream, record.clone());
            let promoting = Box::pin(resuming).await?;
            steps.progress("promotion-resumed", "resumed the earlier promotion");
            promoting
        }
        None => {
            let taken = Box::pin(recover_and_take_stream(
                clusters, standby, assessment, &mut steps,
            ))
            .await;
            // An existing record belongs to another command, which may have deleted the user.
            let replica = match taken {
                Err(error) => return Err(concurrent_promotion(clusters).await.unwrap_or(error)),
                Ok((replica, more)) => {
                    brought_over = more;
                    replica
                }
            };
            let promoting = Box::pin(replica.fence()).await?;
            steps.progress("standby-fenced", FENCED);
            promoting
        }
    };
    promoting.confirm_frozen(assessment.checkpoint.frozen);
    wait_for_thaw(clusters).await?;
    if clusters.handover.fences_primary {
        if !promoting.fence_primary().await? {
            steps.warning("fence-primary-ignored", NOT_GUARDED);
        } else if assessment.primary.accepts_writes() {
            Box::pin(freeze_primary(clusters, assessment, &mut steps)).await;
        }
    }
    let repairing =
        refuse_stray_writes::repair_or_explain(clusters, assessment, &mut promoting, &mut steps);
    Box::pin(repairing).await?;
    let is_checked = !clusters.force && !promoting.record().is_open();
    let primary_check = require_no_writes(clusters, is_checked);
    let report = Box::pin(finish(
        clusters,
        &mut promoting,
        assessment,
        primary_check,
        steps,
    ))
    .await?;
    Ok(PromotionReport {
        brought_over,
        ..report
    })
}

/// Freezes a primary that accepts writes. A failover never waits for the primary, so a failure is
/// only reported.
async fn freeze_primary(clusters: &Clusters, assessment: &Assessment, steps: &mut Steps<'_>) {
    let member = clusters.own_freeze(assessment.cluster);
    let freezing = clusters.group.freeze.get_or_try_init(async || {
        // Other endpoints may lead to any cluster by now; preflight has verified this one.
        let endpoint = assessment.primary.furthest().map(|(endpoint, _)| endpoint);
        let denied = || Fatal::new(Exit::Failed, "no member accepts --primary-user");
        let endpoint = endpoint.ok_or_else(denied)?;
        let primary = clusters.connect_primary().await?.member(endpoint);
        primary.freeze_again(member).await
    });
    match log_if_slow("freezing the primary", freezing).await {
        Ok(()) => steps.progress(
            "primary-frozen",
            "froze the primary: it no longer accepts writes",
        ),
        Err(error) => steps.warning(
            "primary-not-frozen",
            format!("COULD NOT FREEZE THE PRIMARY: {error}; hint: stop its members"),
        ),
    }
}

/// Recovers what is left of the primary, then takes over the stream. Also returns the number of
/// recovered entries.
async fn recover_and_take_stream(
    clusters: &Clusters,
    mut standby: EtcdStandby,
    assessment: &Assessment,
    steps: &mut Steps<'_>,
) -> Result<(replica::Replica<EtcdStandby>, u64), Fatal> {
    require_free_space(&mut standby).await?;
    // The primary may have returned while the operator read the findings.
    let checking = check_primary_is_lost(clusters, &assessment.primary, &mut standby);
    log_if_slow("checking that the primary is lost", checking).await?;
    let waiting = wait_for_instance::wait_until_idle(
        &mut standby,
        &clusters.stream,
        &assessment.primary,
        clusters.force,
    );
    let index = log_if_slow("waiting for replication to stop", waiting).await?;
    steps.progress(
        "replication-stopped",
        format!("replication has stopped at index {index}"),
    );
    let recovering = Box::pin(recover_entries(clusters, assessment, steps));
    let recovered = log_if_slow(
        "recovering unreplicated entries from the primary",
        recovering,
    )
    .await?;
    clusters.reach(Stage::Replicated).await?;
    let mut replica = Box::pin(take_stream(clusters, standby, steps)).await?;
    // Record how far the primary was: its members may be gone at a second attempt.
    replica.record_backlog_to(Revision(assessment.primary.revision().unwrap_or_default()));
    if let Some(step) = watch::unknown_ttls(&replica) {
        steps.warning("lease-ttls-unknown", step);
    }
    Ok((replica, recovered))
}

/// Raises the standby's raft index beyond the primary's, if that takes at most `most` entries. An
/// etcd simple token contains the raft index of its login, and a member blocks requests with that
/// token until it has reached that index.
pub(super) async fn raise_index(clusters: &Clusters, index: RaftIndex, most: u64) -> Outcome {
    let to = RaftIndex(index.0 + u64::from(clusters.margins.entries));
    let raising = async {
        let (mut standby, _) = clusters.standby().await?;
        standby.raise_index(to, most).await
    };
    match Box::pin(raising).await {
        Ok(now) if now >= to => (
            "raft-index-raised",
            format!("the standby's raft index is {now}, beyond the primary's"),
        ),
        Ok(now) => (
            "raft-index-not-raised",
            format!("left the standby's raft index at {now}, far below the primary's"),
        ),
        Err(error) => (
            "raft-index-raise-failed",
            format!("could not raise the standby's raft index: {error}"),
        ),
    }
}

/// Takes over the stream and loads the ledger. Fails for a half-installed snapshot, unless the
/// operator accepts the loss.
pub(super) async fn take_stream(
    clusters: &Clusters,
    standby: EtcdStandby,
    steps: &mut Steps<'_>,
) -> Result<replica::Replica<EtcdStandby>, Fatal> {
    let loading = Box::pin(clusters.take_over_stream(standby, ReplicaStatus::default()));
    let replica = log_if_slow("loading the replication metadata", loading).await?;
    if !replica.checkpoint().is_consistent() {
        if !clusters.recovery.accepts_loss {
            return Err(half_installed(replica.checkpoint(), clusters));
        }
        steps.warning("half-installed-snapshot-accepted", HALF_INSTALLED_WARNING);
    }
    let state = replica.state();
    steps.detail(
        "metadata-loaded",
        format!(
            "loaded the replication metadata: {}, {}",
            pluralize(state.keys().len(), "key"),
            pluralize(state.leases().len(), "lease")
        ),
    );
    Ok(replica)
}

/// The worst-case impact of a failover on clients. The actual impact is not known yet, because a
/// backlog may still be merged.
pub(super) async fn failover_impact(
    clusters: &Clusters,
    assessment: &Assessment,
) -> Result<ClientImpact, Fatal> {
    let checkpoint = &assessment.checkpoint;
    let from = match checkpoint.is_aligned() {
        true => checkpoint.revision.0,
        false => clusters.standby().await?.0.about().await?.revision,
    };
    let is_exact = checkpoint.is_aligned()
        && checkpoint.merged().is_none()
        && assessment.backlog().is_none()
        && assessment.missing().unwrap_or(0) == 0
        && clusters.recovery.data_dirs.is_empty();
    Ok(
        match outgoing_primary(clusters, assessment, checkpoint).seen_revision - from {
            PADDING_MAX.. => ClientImpact::Below,
            _ if is_exact => ClientImpact::Beyond,
            _ => ClientImpact::Ahead,
        },
    )
}

fn outgoing_primary(
    clusters: &Clusters,
    assessment: &Assessment,
    checkpoint: &Checkpoint,
) -> open_standby::OutgoingPrimary {
    let (revision, is_frozen) = (checkpoint.revision.0, checkpoint.frozen.is_some());
    let received = revision + i64::from(u32::try_from(checkpoint.backlog).unwrap_or(u32::MAX));
    let seen = assessment
        .primary
        .revision()
        .unwrap_or_default()
        .max(received);
    open_standby::OutgoingPrimary {
        seen_revision: match is_frozen {
            true => revision,
            false => seen + i64::from(clusters.margins.unseen_revisions),
        },
        can_resume: is_frozen && assessment.primary.has_quorum() && !clusters.recovery.accepts_loss,
    }
}

/// An estimate of the primary's last raft index.
fn last_index(assessment: &Assessment, checkpoint: &Checkpoint) -> RaftIndex {
    let after = |index: u64| RaftIndex(index.saturating_add(checkpoint.backlog));
    if checkpoint.source.traits().has_raft_index {
        return after(checkpoint.index.0);
    }
    // The index of a watch source skips entries, but each revision took at least one entry.
    let least = checkpoint.index.0.max(checkpoint.revision.0.unsigned_abs());
    assessment.primary.index().unwrap_or(after(least))
}

/// Opens a fenced standby, provided that `primary_check` confirms that the primary accepts no
/// writes. Then runs `--on-open` and builds the report.
pub(super) async fn finish(
    clusters: &Clusters,
    promoting: &mut Promoting<EtcdStandby>,
    assessment: &Assessment,
    primary_check: impl Future<Output = Result<(), Fatal>>,
    mut steps: Steps<'_>,
) -> Result<PromotionReport, Fatal> {
    let checkpoint = &promoting.record().checkpoint;
    let index = last_index(assessment, checkpoint);
    let is_planned = checkpoint.frozen.is_some();
    let primary = outgoing_primary(clusters, assessment, checkpoint);
    // A client with a password login only waits until the raft index reaches that of its token, so
    // the index can be raised after the opening. A switchover has raised it before the freeze.
    let mut raising = (!is_planned).then(|| raise_index_in_turn(clusters, index));
    let has_auth = promoting.standby().is_auth_enabled().await?;
    let wants_auth = promoting.state().auth().is_enabled();
    // Raise it now if auth is about to be enabled: without a login, that would fail afterwards.
    if let Some(raising) = raising.take_if(|_| wants_auth && !has_auth) {
        let (id, raised) = log_if_slow("raising the raft index", raising).await;
        steps.detail(id, raised);
    }
    let renewing = renew_in_background(clusters, promoting.lease_keeper());
    let opened = open_in_step(clusters, promoting, primary, primary_check, &mut steps);
    let opened = Box::pin(opened).await?;
    let record = promoting.record().clone();
    let checkpoint = &record.checkpoint;
    let alarms = promoting.standby().alarms().await?;
    let about = promoting.standby().about().await?;
    let is_primary_fenced = promoting.is_primary_fenced().await?;
    let is_open_to_anybody = Box::pin(enable_auth_in_step(clusters, promoting)).await?;
    let moving = Box::pin(move_clients(clusters, assessment, checkpoint));
    let raising = log_if_slow("raising the raft index", OptionFuture::from(raising));
    let (on_open, raised) = future::join(moving, Box::pin(raising)).await;
    drop(renewing);
    raised.into_iter().for_each(|it| steps.detail(it.0, it.1));
    let (auth, config) = (promoting.state().auth(), &clusters.standby);
    let has_users = !checkpoint.scope.mode.is_shared();
    if has_users && has_auth && !wants_auth && auth.is_used() {
        steps.warning("auth-kept", AUTH_KEPT);
    }
    Ok(PromotionReport {
        stream: clusters.stream.clone(),
        standby: about.cluster,
        primary: checkpoint.primary,
        index: checkpoint.index.0,
        revision: checkpoint.revision.0,
        written_at: checkpoint.time,
        brought_over: 0,
        missing_at_least: missing_at_least(assessment, checkpoint),
        missing_about: backlog(checkpoint),
        leases: opened.leases,
        users_without_password: promoting.not_carried().iter().cloned().collect(),
        alarms: alarms.iter().map(describe_alarm).collect(),
        user: opened.user,
        is_open_to_anybody,
        has_auth: has_auth || wants_auth,
        has_leases: promoting.state().leases().len() > 0,
        elevated_user: ElevatedUser::find(auth, &config.user, config.access).filter(|_| has_users),
        is_primary_checked: assessment.primary.has_response(),
        is_primary_fenced,
        on_open,
        standby_revision: about.revision,
        clients: opened.clients,
        told_up_to: record.watches_cancelled_up_to(),
        is_planned,
        seconds_without_writes: None,
        steps: steps.into_done(),
    })
}

async fn raise_index_in_turn(clusters: &Clusters, index: RaftIndex) -> Outcome {
    let _turn = clusters.group.turn().await;
    raise_index(clusters, index, INDEX_RAISED_MAX).await
}

fn missing_at_least(assessment: &Assessment, checkpoint: &Checkpoint) -> Option<u64> {
    assessment
        .missing_after(checkpoint)
        .max(backlog(checkpoint))
}

fn describe_alarm((member, alarm): &(MemberId, AlarmType)) -> String {
    format!("{alarm:?} on member {member}")
}

/// Runs `--on-open`, if it is set.
async fn move_clients(
    clusters: &Clusters,
    assessment: &Assessment,
    checkpoint: &Checkpoint,
) -> Option<HookReport> {
    let on_open = clusters.handover.on_open.as_ref();
    let on_open = on_open.filter(|_| clusters.group.is_first(&clusters.stream))?;
    let streams = clusters.members().into_iter().map(|it| it.stream);
    let kind = match checkpoint.frozen {
        Some(_) => "switchover",
        None => "failover",
    };
    let primary = clusters.primary.iter().flat_map(|it| &it.endpoints);
    let variables = [
        ("ON_OPEN_KIND", kind.to_owned()),
        ("ON_OPEN_STREAM", itertools::join(streams, ",")),
        (
            "ON_OPEN_STANDBY_ENDPOINTS",
            clusters.standby.endpoints.join(","),
        ),
        ("ON_OPEN_PRIMARY_ENDPOINTS", itertools::join(primary, ",")),
        ("ON_OPEN_STANDBY_CLUSTER_ID", assessment.cluster.to_string()),
        ("ON_OPEN_PRIMARY_CLUSTER_ID", checkpoint.primary.to_string()),
        ("ON_OPEN_REVISION", checkpoint.revision.to_string()),
    ];
    Some(log_if_slow("running --on-open", hook::run(on_open, &variables)).await)
}
