//! Implements `etcd-syncer promote`, the failover: recovers what is left of a lost primary, fences
//! the stream and opens the standby for clients. `switch` reuses the steps that follow the fence.

use futures_util::future::{self, OptionFuture};

use super::assessment::{
    Assessment, HALF_INSTALLED_WARNING, backlog, half_installed, require_free_space,
};
use super::client_impact::ClientImpact;
use super::clusters::Clusters;
use super::elevated_user::ElevatedUser;
use super::hold_leases::renew_in_background;
use super::hook::{self, HookReport};
use super::recover_entries::recover_entries;
use super::refuse_live_primary::check_primary_is_lost;
use super::report::PromotionReport;
use super::step_timings::{FinishedStep, Steps};
use super::thaw_lock::{require_no_writes, wait_for_thaw};
use super::{open_standby, refuse_stray_writes, wait_for_instance};
use crate::client::log_if_slow;
use crate::etcd::ids::{RaftIndex, Revision};
use crate::etcd::plural::pluralize;
use crate::exit::{Exit, Fatal};
use crate::ledger::checkpoint::Checkpoint;
use crate::pipeline::freeze;
use crate::replica::{self, PADDING_MAX, Promoting, ReplicaStatus};
use crate::source::watch;
use crate::standby::{Auth as _, EtcdStandby, Leases, Standby};

/// A margin for entries that the primary may have beyond the last known index, or may add before it
/// is frozen.
const INDEX_MARGIN: u64 = 5_000;
/// The most entries that are written to raise the raft index while clients wait: about five
/// seconds.
const INDEX_RAISED_MAX: u64 = 50_000;
/// A margin for revisions that clients may have seen beyond the last known revision.
const UNSEEN_REVISIONS: i64 = 5_000;

const NOT_GUARDED: &str = "ignored --fence-primary: the old primary was made a standby, or an \
                           earlier version promoted this cluster";
const AUTH_KEPT: &str =
    "left auth enabled, although the primary had it disabled at the last replicated entry";

/// Promotes the standby that `preflight` inspected. `show` is called for each finished step.
///
/// # Errors
/// [`Fatal`]; running the same command again resumes the promotion.
pub async fn promote(
    clusters: &Clusters,
    known: &Assessment,
    mut show: impl FnMut(&FinishedStep),
) -> Result<PromotionReport, Fatal> {
    match Box::pin(run_promotion(clusters, known, Steps::new(&mut show))).await {
        // A competing command that took over the stream writes its record only in its next step.
        Err(error) if error.exit == Exit::Fenced => {
            Err(concurrent_promotion(clusters).await.unwrap_or_else(|| {
                let message = format!("somebody else was faster: run this again ({error})");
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
        "has promoted this standby just now, and it is open for clients"
    } else {
        "promotes this standby right now"
    };
    let message = format!("somebody else {what}: run this again to see what came of it");
    Some(Fatal::new(Exit::Fenced, message))
}

/// Like `promote`, but does not explain errors that a concurrent promotion causes; the caller uses
/// [`concurrent_promotion`] for that.
pub(super) async fn run_promotion(
    clusters: &Clusters,
    known: &Assessment,
    mut steps: Steps<'_>,
) -> Result<PromotionReport, Fatal> {
    let (standby, _) = clusters.standby().await?;
    let mut brought_over = 0;
    let mut promoting = match &known.promotion {
        Some(begun) => {
            let resuming = Promoting::resume(standby, &clusters.stream, begun.clone());
            let promoting = Box::pin(resuming).await?;
            steps.done("went on with the promotion that was begun".to_owned());
            promoting
        }
        None => {
            let taken = Box::pin(recover_and_take_stream(
                clusters, standby, known, &mut steps,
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
            steps.done("fenced: no syncer or replay can write any more".to_owned());
            promoting
        }
    };
    promoting.confirm_frozen(known.checkpoint.frozen);
    wait_for_thaw(clusters).await?;
    if clusters.handover.fences_primary {
        if !promoting.fence_primary().await? {
            steps.done(NOT_GUARDED.to_owned());
        } else if known.primary.accepts_writes() {
            steps.done(Box::pin(freeze_primary(clusters, known)).await);
        }
    }
    let repairing =
        refuse_stray_writes::repair_or_explain(clusters, known, &mut promoting, &mut steps);
    Box::pin(repairing).await?;
    let is_asked = !clusters.force && !promoting.record().is_open();
    let resting = require_no_writes(clusters, is_asked);
    let report = Box::pin(finish(clusters, &mut promoting, known, resting, steps)).await?;
    Ok(PromotionReport {
        brought_over,
        ..report
    })
}

/// Freezes a primary that accepts writes. A failover never waits for the primary, so a failure is
/// only reported.
async fn freeze_primary(clusters: &Clusters, known: &Assessment) -> String {
    let member = freeze::member(known.cluster, &clusters.stream, fastrand::u16(..));
    let freezing = async {
        // Other endpoints may lead to any cluster by now; preflight has verified this one.
        let endpoint = known.primary.furthest().map(|(endpoint, _)| endpoint);
        let denied = || Fatal::new(Exit::Failed, "no member accepts --primary-user");
        let endpoint = endpoint.ok_or_else(denied)?;
        let primary = clusters.connect_primary().await?.member(endpoint);
        primary.freeze_again(member).await
    };
    match log_if_slow("freezing the primary", freezing).await {
        Ok(()) => "froze the primary: it accepts no more writes".to_owned(),
        Err(error) => format!("COULD NOT FREEZE THE PRIMARY, so stop its members: {error}"),
    }
}

/// Recovers what is left of the primary, then takes over the stream. Also returns the number of
/// recovered entries.
async fn recover_and_take_stream(
    clusters: &Clusters,
    mut standby: EtcdStandby,
    known: &Assessment,
    steps: &mut Steps<'_>,
) -> Result<(replica::Replica<EtcdStandby>, u64), Fatal> {
    require_free_space(&mut standby).await?;
    // The primary may have returned while the operator read the findings.
    let checking = check_primary_is_lost(clusters, &known.primary, &mut standby);
    log_if_slow("checking that the primary is lost", checking).await?;
    let standing = wait_for_instance::wait_until_idle(
        &mut standby,
        &clusters.stream,
        &known.primary,
        clusters.force,
    );
    let still = log_if_slow("waiting until the stream stands still", standing).await?;
    steps.done(format!("the stream stands still at index {still}"));
    let draining = Box::pin(recover_entries(clusters, known, steps));
    let brought = log_if_slow("bringing over what is left of the primary", draining).await?;
    let mut replica = Box::pin(take_stream(clusters, standby, steps)).await?;
    // Record how far the primary was: its members may be gone at a second attempt.
    replica.record_backlog_to(Revision(known.primary.revision().unwrap_or_default()));
    if let Some(step) = watch::unknown_ttls(&replica) {
        steps.done(step);
    }
    Ok((replica, brought))
}

/// Raises the standby's raft index beyond the primary's, if that takes at most `most` entries. An
/// etcd simple token contains the raft index of its login, and a member blocks requests with that
/// token until it has reached that index.
pub(super) async fn raise_index(clusters: &Clusters, index: RaftIndex, most: u64) -> String {
    let to = RaftIndex(index.0 + INDEX_MARGIN);
    let raising = async {
        let (mut standby, _) = clusters.standby().await?;
        standby.raise_index(to, most).await
    };
    match Box::pin(raising).await {
        Ok(now) if now >= to => {
            format!("the standby's raft index is {now}, beyond the primary's")
        }
        Ok(now) => format!("left the standby's raft index at {now}, far below the primary's"),
        Err(error) => format!("left the standby's raft index as it is: {error}"),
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
    let replica = log_if_slow("loading the ledger", loading).await?;
    if !replica.checkpoint().is_consistent() {
        if !clusters.recovery.accepts_loss {
            return Err(half_installed(replica.checkpoint(), clusters));
        }
        steps.done(HALF_INSTALLED_WARNING.to_owned());
    }
    let state = replica.state();
    steps.done(format!(
        "loaded the ledger: {}, {}",
        pluralize(state.keys().len(), "key"),
        pluralize(state.leases().len(), "lease")
    ));
    Ok(replica)
}

/// The worst-case impact of a failover on clients. The actual impact is not known yet, because a
/// backlog may still be merged.
pub async fn failover_impact(
    clusters: &Clusters,
    known: &Assessment,
) -> Result<ClientImpact, Fatal> {
    let held = &known.checkpoint;
    let from = match held.is_aligned() {
        true => held.revision.0,
        false => clusters.standby().await?.0.about().await?.revision,
    };
    let is_exact = held.is_aligned()
        && held.merged().is_none()
        && known.backlog().is_none()
        && known.missing().unwrap_or(0) == 0
        && clusters.recovery.data_dirs.is_empty();
    Ok(
        match outgoing_primary(clusters, known, held).seen_revision - from {
            PADDING_MAX.. => ClientImpact::Below,
            _ if is_exact => ClientImpact::Beyond,
            _ => ClientImpact::Ahead,
        },
    )
}

fn outgoing_primary(
    clusters: &Clusters,
    known: &Assessment,
    held: &Checkpoint,
) -> open_standby::OutgoingPrimary {
    let (revision, is_frozen) = (held.revision.0, held.frozen.is_some());
    let received = revision + i64::from(u32::try_from(held.backlog).unwrap_or(u32::MAX));
    let seen = known.primary.revision().unwrap_or_default().max(received);
    open_standby::OutgoingPrimary {
        seen_revision: match is_frozen {
            true => revision,
            false => seen + UNSEEN_REVISIONS,
        },
        can_resume: is_frozen && known.primary.has_quorum() && !clusters.recovery.accepts_loss,
    }
}

/// An estimate of the primary's last raft index.
fn last_index(known: &Assessment, held: &Checkpoint) -> RaftIndex {
    let after = |index: u64| RaftIndex(index.saturating_add(held.backlog));
    if held.source.traits().has_raft_index {
        return after(held.index.0);
    }
    // The index of a watch source skips entries, but each revision took at least one entry.
    let least = held.index.0.max(held.revision.0.unsigned_abs());
    known.primary.index().unwrap_or(after(least))
}

/// Opens a fenced standby, provided that `resting` confirms that the primary accepts no writes.
/// Then runs `--on-open` and builds the report.
pub(super) async fn finish(
    clusters: &Clusters,
    promoting: &mut Promoting<EtcdStandby>,
    known: &Assessment,
    resting: impl Future<Output = Result<(), Fatal>>,
    mut steps: Steps<'_>,
) -> Result<PromotionReport, Fatal> {
    let checkpoint = &promoting.record().checkpoint;
    let (index, frozen) = (last_index(known, checkpoint), checkpoint.frozen);
    let primary = outgoing_primary(clusters, known, checkpoint);
    // A client with a password login only waits until the raft index reaches that of its token, so
    // the index can be raised after the opening. A switchover has raised it before the freeze.
    let mut raising = frozen
        .is_none()
        .then(|| raise_index(clusters, index, INDEX_RAISED_MAX));
    let has_auth = promoting.standby().is_auth_enabled().await?;
    let wants_auth = promoting.state().auth().is_enabled();
    // Raise it now if auth is about to be enabled: without a login, that would fail afterwards.
    if let Some(raising) = raising.take_if(|_| wants_auth && !has_auth) {
        steps.done(log_if_slow("raising the raft index", raising).await);
    }
    let renewing = renew_in_background(clusters, promoting.lease_keeper());
    let opened = open_standby::open(promoting, clusters.user(), primary, resting, &mut steps);
    let opened = Box::pin(opened).await?;
    let record = promoting.record().clone();
    let alarms = promoting.standby().alarms().await?;
    let about = promoting.standby().about().await?;
    let is_primary_fenced = promoting.is_primary_fenced().await?;
    let is_open_to_anybody = promoting.enable_auth().await?;
    let moving = Box::pin(move_clients(clusters, known, &record.checkpoint));
    let raising = log_if_slow("raising the raft index", OptionFuture::from(raising));
    let (on_open, raised) = future::join(moving, Box::pin(raising)).await;
    drop(renewing);
    raised.into_iter().for_each(|raised| steps.done(raised));
    let (auth, ours) = (promoting.state().auth(), &clusters.standby);
    let has_users = !record.checkpoint.scope.mode.is_shared();
    if has_users && has_auth && !wants_auth && auth.is_used() {
        steps.done(AUTH_KEPT.to_owned());
    }
    let checkpoint = &record.checkpoint;
    Ok(PromotionReport {
        stream: clusters.stream.clone(),
        standby: about.cluster,
        primary: checkpoint.primary,
        index: checkpoint.index.0,
        revision: checkpoint.revision.0,
        written_at: checkpoint.time,
        brought_over: 0,
        missing_at_least: known.missing_after(checkpoint).max(backlog(checkpoint)),
        missing_about: backlog(checkpoint),
        leases: opened.leases,
        users_without_password: promoting.not_carried().iter().cloned().collect(),
        alarms: alarms
            .into_iter()
            .map(|(member, alarm)| format!("{alarm:?} on member {member}"))
            .collect(),
        user: opened.user,
        is_open_to_anybody,
        elevated_user: ElevatedUser::find(auth, &ours.user, ours.access).filter(|_| has_users),
        is_primary_checked: known.primary.has_response(),
        is_primary_fenced,
        on_open,
        standby_revision: about.revision,
        clients: opened.clients,
        told_up_to: record.watches_cancelled_up_to(),
        is_planned: frozen.is_some(),
        seconds_without_writes: None,
        steps: steps.into_done(),
    })
}

/// Runs `--on-open`, if it is set.
async fn move_clients(
    clusters: &Clusters,
    known: &Assessment,
    checkpoint: &Checkpoint,
) -> Option<HookReport> {
    let on_open = clusters.handover.on_open.as_ref()?;
    let kind = match checkpoint.frozen {
        Some(_) => "switchover",
        None => "failover",
    };
    let primary = clusters.primary.iter().flat_map(|it| &it.endpoints);
    let variables = [
        ("ON_OPEN_KIND", kind.to_owned()),
        ("ON_OPEN_STREAM", clusters.stream.clone()),
        (
            "ON_OPEN_STANDBY_ENDPOINTS",
            clusters.standby.endpoints.join(","),
        ),
        ("ON_OPEN_PRIMARY_ENDPOINTS", itertools::join(primary, ",")),
        ("ON_OPEN_STANDBY_CLUSTER_ID", known.cluster.to_string()),
        ("ON_OPEN_PRIMARY_CLUSTER_ID", checkpoint.primary.to_string()),
        ("ON_OPEN_REVISION", checkpoint.revision.to_string()),
    ];
    Some(log_if_slow("running --on-open", hook::run(on_open, &variables)).await)
}
