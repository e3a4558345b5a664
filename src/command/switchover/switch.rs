//! Implements `etcd-syncer switch`, the planned switchover: freezes a healthy primary and opens the
//! standby for its clients, without losing a write.
//!
//! ```text
//! grant leases, raise the revision                       clients still write
//! freeze --> standby catches up --> fence --> open       clients wait
//! ```
//!
//! Each run freezes the primary with alarms under its own member id, and clears only those. A
//! failed run can therefore clear its alarms safely: a primary that another run has also frozen
//! stays frozen.

use std::time::Duration;

use tokio::time::Instant;

use super::assessment::Assessment;
use super::clusters::Clusters;
use super::group::Stage;
use super::hold_leases::renew_in_background;
use super::prepare_switch::{CatchUpMode, INDEX_RAISED_MAX, prepare};
use super::promote::{
    FENCED, concurrent_promotion, finish, raise_index, run_promotion, take_stream,
};
use super::refuse_stray_writes;
use super::report::PromotionReport;
use super::step_timings::{FinishedStep, Steps};
use super::thaw_lock::{acquire_thaw_lock, wait_for_thaw};
use crate::client::{Cluster, log_if_slow};
use crate::command::wait_for_stream::{self, CheckpointRequest};
use crate::etcd::ids::{MemberId, RaftIndex, Revision};
use crate::exit::{Exit, Fatal};
use crate::ledger::checkpoint::{Checkpoint, Phase};
use crate::replica::{LeaseKeeper, Promoting, Replica, Watermark};
use crate::source::watch::LastPoll;
use crate::standby::{EtcdStandby, Failure, Leases as _};
use crate::text::{Command, Message, Side, message, without_hints};

/// How long the primary stays frozen while the standby is missing its last entries.
const FROZEN_MAX: Duration = Duration::from_secs(10);
/// How long the primary stays frozen until the stream is taken over. This is enough to load a
/// ledger of ten million keys.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_EVERY: Duration = Duration::from_millis(10);

/// What still keeps the primary frozen after an attempt to clear this run's alarms.
enum RemainingFreeze {
    Nothing,
    /// Another switchover, to this or another standby, has its own alarms.
    Frozen,
    /// A promotion has started, so clients may already use the standby.
    Promotion,
}

/// Moves clients from the primary to the standby. On success the primary stays frozen.
///
/// # Errors
/// [`Fatal`]. After an error before the standby is fenced, the primary is unfrozen. After a later
/// error, running the same command again resumes the switchover, or [`super::abort_promotion`]
/// aborts it.
pub(super) async fn switch(
    clusters: &Clusters,
    assessment: &Assessment,
    mode: CatchUpMode,
    mut show: impl FnMut(&FinishedStep),
) -> Result<PromotionReport, Fatal> {
    let switching = run_switchover(clusters, assessment, mode, Steps::new(&mut show));
    let mut report = match Box::pin(switching).await {
        Err(error) if error.exit == Exit::Fenced => {
            return Err(concurrent_promotion(clusters).await.unwrap_or(error));
        }
        done => done?,
    };
    // Clients may have written more than expected between the preparation and the freeze.
    let mut steps = Steps::new(&mut show);
    let index = RaftIndex(report.index);
    let _turn = clusters.group.turn().await;
    let (id, raised) = raise_index(clusters, index, INDEX_RAISED_MAX).await;
    steps.detail(id, raised);
    report.steps.extend(steps.into_done());
    Ok(report)
}

async fn run_switchover(
    clusters: &Clusters,
    assessment: &Assessment,
    mode: CatchUpMode,
    mut steps: Steps<'_>,
) -> Result<PromotionReport, Fatal> {
    let (mut standby, _) = clusters.standby().await?;
    let promotion = clusters.promotion(&mut standby).await?;
    if promotion.is_some() != assessment.promotion.is_some() {
        let message = "another command is promoting this standby, or has just promoted it";
        return Err(Fatal::new(Exit::Fenced, message));
    }
    if matches!(&promotion, Some((record, _)) if record.is_open()) {
        return Box::pin(run_promotion(clusters, assessment, steps)).await;
    }
    let primary = clusters.connect_primary().await?;
    if promotion.is_some() {
        wait_for_thaw(clusters).await?;
    }
    let before = clusters.frozen_for(&primary, assessment.cluster).await?;
    if let Some((record, _)) = promotion {
        if !ends_with_freeze(&record.checkpoint, &before) {
            let message = "the standby is fenced, but the primary accepts writes that will never \
                           be replicated; hint: roll back with --abort, then repeat the switchover";
            return Err(Fatal::new(Exit::Failed, message));
        }
        let promoting = Box::pin(run_promotion(clusters, assessment, steps));
        return promoting.await.map_err(stays_frozen);
    }
    let last_poll = Box::pin(prepare_last_poll(clusters, &mut standby)).await?;
    let keeper = LeaseKeeper::default();
    let _renewing = renew_in_background(clusters, &keeper);
    let verified = match before.is_empty() {
        true => Box::pin(prepare(clusters, &primary, mode, &keeper, &mut steps)).await?,
        false => None,
    };
    clusters.reach(Stage::Prepared).await?;
    let began = Instant::now();
    let prepared = (keeper, verified, steps);
    let opening = freeze_and_open(clusters, &primary, &before, assessment, last_poll, prepared);
    let mut report = Box::pin(opening).await?;
    // The hook's time is not downtime: the standby is already open.
    let hook = report.on_open.as_ref().map_or(0.0, |hook| hook.seconds);
    let seconds = began.elapsed().as_secs_f64() - hook;
    report.seconds_without_writes = before.is_empty().then_some(seconds);
    Ok(report)
}

/// The part of the switchover during which clients cannot write. `before` lists the member ids of
/// earlier freezes that are still active.
async fn freeze_and_open(
    clusters: &Clusters,
    primary: &Cluster,
    before: &[MemberId],
    assessment: &Assessment,
    last_poll: Option<LastPoll>,
    (keeper, verified, mut steps): (LeaseKeeper, Option<Watermark>, Steps<'_>),
) -> Result<PromotionReport, Fatal> {
    let own = clusters.own_freeze(assessment.cluster);
    let members = [before, &[own]].concat();
    let freezing = Box::pin(freeze(
        clusters, primary, own, &members, last_poll, &mut steps,
    ));
    let freezing = log_if_slow(
        "waiting for the standby while the primary is frozen",
        freezing,
    );
    let frozen = tokio::time::timeout(TAKEOVER_TIMEOUT, freezing).await;
    let taken = frozen.unwrap_or_else(|_| Err(no_response_error(TAKEOVER_TIMEOUT)));
    let replica = match with_all_streams(clusters, taken, Stage::Replicated).await {
        Ok(replica) => replica,
        Err(error) => return Err(Box::pin(thaw_after_error(clusters, own, &error)).await),
    };
    // From here on, another run may resume the promotion and rely on this run's alarms.
    let fencing = tokio::time::timeout(FROZEN_MAX, Box::pin(replica.fence())).await;
    let fenced = fencing.map_err(|_| stays_frozen(no_response_error(FROZEN_MAX)))?;
    let mut promoting = fenced.map_err(stays_frozen)?;
    promoting.set_lease_keeper(keeper);
    steps.detail("standby-fenced", FENCED);
    let frozen_by = async {
        wait_for_thaw(clusters).await?;
        clusters.connect_primary().await?.frozen_by().await
    };
    let mut frozen_by = Box::pin(frozen_by).await.map_err(stays_frozen)?;
    frozen_by.retain(|member| members.contains(member));
    if !ends_with_freeze(&promoting.record().checkpoint, &frozen_by) {
        let aborted = Box::pin(abort(clusters, promoting)).await;
        aborted.map_err(stays_frozen)?;
        let message = "another client unfroze the primary, so the standby was not promoted";
        let error = Fatal::new(Exit::Failed, message);
        return Err(Box::pin(thaw_after_error(clusters, own, &error)).await);
    }
    let repairing =
        refuse_stray_writes::repair(clusters, assessment, &mut promoting, verified, &mut steps);
    let repaired = Box::pin(repairing).await;
    if let Err(error) = with_all_streams(clusters, repaired, Stage::Repaired).await {
        let aborted = Box::pin(abort(clusters, promoting)).await;
        aborted.map_err(|why| {
            let message = message![without_hints(&error.message), "; the abort failed: ", why];
            stays_frozen(Fatal::new(why.exit, message))
        })?;
        return Err(Box::pin(thaw_after_error(clusters, own, &error)).await);
    }
    let primary_check = std::future::ready(Ok(()));
    let finishing = Box::pin(finish(
        clusters,
        &mut promoting,
        assessment,
        primary_check,
        steps,
    ));
    finishing.await.map_err(stays_frozen)
}

/// Passes on a success only once all streams have reached the stage.
async fn with_all_streams<T>(
    clusters: &Clusters,
    result: Result<T, Fatal>,
    stage: Stage,
) -> Result<T, Fatal> {
    let done = result?;
    clusters.reach(stage).await.map(|()| done)
}

async fn abort(clusters: &Clusters, promoting: Promoting<EtcdStandby>) -> Result<bool, Fatal> {
    let _turn = clusters.group.turn().await;
    promoting.abort(clusters.user()).await
}

/// Freezes the primary with alarms for `own`, waits until the standby has every write, and takes
/// over the stream.
async fn freeze(
    clusters: &Clusters,
    primary: &Cluster,
    own: MemberId,
    members: &[MemberId],
    last_poll: Option<LastPoll>,
    steps: &mut Steps<'_>,
) -> Result<Replica<EtcdStandby>, Fatal> {
    let (mut standby, _) = clusters.standby().await?;
    let once = &clusters.group.freeze;
    once.get_or_try_init(|| primary.freeze(own)).await?;
    steps.progress(
        "primary-frozen",
        "froze the primary: it no longer accepts writes",
    );
    let began = Instant::now();
    let (revision, _) = primary.revision_and_key_count().await?;
    let mut request = CheckpointRequest::new(&clusters.stream);
    let checkpoint = loop {
        let (checkpoint, _) = clusters.checkpoint(&mut standby).await?;
        let has_all = match last_poll {
            Some(_) => checkpoint.phase == Phase::Streaming && checkpoint.revision.0 >= revision,
            None => ends_with_freeze(&checkpoint, members),
        };
        if has_all {
            break checkpoint;
        }
        if began.elapsed() > FROZEN_MAX {
            let why = why_late(primary, &mut standby, own).await;
            let index = checkpoint.index;
            let message = message![
                "the standby is at index {index} and did not receive all entries within \
                 {FROZEN_MAX:?}",
                why
            ];
            return Err(Fatal::new(Exit::Failed, message));
        }
        request.repeat(&mut standby, &checkpoint).await;
        tokio::time::sleep(POLL_EVERY).await;
    };
    if Revision(revision) != checkpoint.revision {
        let message = format!(
            "the primary is at revision {revision}, but the standby has replicated up to revision \
             {}",
            checkpoint.revision
        );
        return Err(Fatal::new(Exit::Failed, message));
    }
    steps.detail(
        "standby-caught-up",
        format!("the standby has replicated every write, up to revision {revision}"),
    );
    match last_poll {
        Some(poll) => Box::pin(finish_last_poll(clusters, poll, own, steps)).await,
        None => Box::pin(take_stream(clusters, standby, steps)).await,
    }
}

/// Returns `None` if the source does not poll.
async fn prepare_last_poll(
    clusters: &Clusters,
    standby: &mut EtcdStandby,
) -> Result<Option<LastPoll>, Fatal> {
    let source = wait_for_stream::source_traits(standby, &clusters.stream).await?;
    let primary = clusters.primary.as_ref();
    let Some(primary) = primary.filter(|_| source.polls_users_and_leases) else {
        return Ok(None);
    };
    LastPoll::prepare(primary, standby, &clusters.stream)
        .await
        .map(Some)
}

/// Takes over the stream, and records the last poll and the freeze in it.
async fn finish_last_poll(
    clusters: &Clusters,
    poll: LastPoll,
    frozen: MemberId,
    steps: &mut Steps<'_>,
) -> Result<Replica<EtcdStandby>, Fatal> {
    let mut taken = Box::pin(take_stream(clusters, clusters.standby().await?.0, steps)).await;
    if taken
        .as_ref()
        .is_err_and(|error| error.exit == Exit::Fenced)
    {
        // The running instance wrote its own last poll in the meantime, so try once more.
        taken = Box::pin(take_stream(clusters, clusters.standby().await?.0, steps)).await;
    }
    let (replica, step) = Box::pin(poll.finish(taken?, frozen)).await?;
    steps.progress("last-poll-recorded", step);
    Ok(replica)
}

/// Clears this run's alarms after an error, unless another run is promoting the standby. Returns
/// the error, preceded by the resulting state of the primary.
async fn thaw_after_error(clusters: &Clusters, own: MemberId, error: &Fatal) -> Fatal {
    // The stream that failed first unfreezes the primary, after the others have rolled back.
    if !clusters.group.fail(&clusters.stream) {
        return Fatal::new(error.exit, error);
    }
    clusters.group.until_stopped().await;
    let abort = Command::syncer("switch --abort");
    let message = match Box::pin(thaw_own(clusters, own)).await {
        Ok(RemainingFreeze::Nothing) => message![
            "aborted the switchover, and the primary accepts writes again: ",
            error,
            "; hint: check that etcd-syncer is still running"
        ],
        Ok(RemainingFreeze::Frozen) => message![
            "aborted the switchover, but the primary stays frozen because another command also \
             froze it: ",
            error,
            "; hint: run this command again, or run ",
            abort
        ],
        Ok(RemainingFreeze::Promotion) => message![
            "the primary stays frozen because another command is promoting or has promoted this \
             standby: ",
            error,
            "; hint: run this command again to see the result"
        ],
        Err(why) => message![
            "THE PRIMARY MAY STILL BE FROZEN (",
            without_hints(&why.message),
            "): ",
            error,
            "; hint: run ",
            abort
        ],
    };
    Fatal::new(error.exit, message)
}

async fn thaw_own(clusters: &Clusters, own: MemberId) -> Result<RemainingFreeze, Fatal> {
    let clearing = async {
        let primary = clusters.connect_primary().await?;
        primary.thaw(&[own]).await?;
        Ok(match primary.half_frozen_by().await?.is_empty() {
            true => RemainingFreeze::Nothing,
            false => RemainingFreeze::Frozen,
        })
    };
    let thaw = match acquire_thaw_lock(clusters).await {
        Ok(thaw) => thaw,
        // An unreachable standby cannot be promoted now, and must not keep the primary frozen.
        Err(Failure::Unknown(_) | Failure::NotApplied(_)) => return clearing.await,
        Err(failure) => return Err(failure.into()),
    };
    let checking = async {
        match clusters.promotions().await?.is_empty() {
            true => clearing.await,
            false => Ok(RemainingFreeze::Promotion),
        }
    };
    Box::pin(thaw.finish(checking)).await
}

/// True if the standby's last entry is the one that froze the primary, for one of these member ids.
fn ends_with_freeze(checkpoint: &Checkpoint, frozen_by: &[MemberId]) -> bool {
    let last_freeze = checkpoint.frozen;
    last_freeze.is_some_and(|member| frozen_by.contains(&member))
}

/// The end of the error for a standby that has not received the last entries of the frozen primary.
async fn why_late(primary: &Cluster, standby: &mut EtcdStandby, own: MemberId) -> Message {
    if primary.frozen_by().await.is_ok_and(|by| !by.contains(&own)) {
        return message![
            ", because another client cleared the alarms that froze the primary, for example with \
             `etcdctl alarm disarm`; hint: run this command again"
        ];
    }
    match standby.alarms().await.as_deref() {
        Ok([(member, alarm), ..]) => message![
            ", because it has an alarm ({alarm:?} on member {member}); hint: if the standby is \
             full, compact and defragment it or raise --quota-backend-bytes, then clear the alarm \
             with ",
            Command::etcdctl(Side::Standby, "alarm disarm")
        ],
        Ok([]) | Err(_) => "; hint: see `etcd-syncer status`".into(),
    }
}

fn no_response_error(within: Duration) -> Fatal {
    let message =
        format!("the standby did not respond within {within:?}; hint: check that it has a quorum");
    Fatal::new(Exit::StandbyRefuses, message)
}

/// Extends an error that occurred when the standby may already be fenced.
fn stays_frozen(error: impl Into<Fatal>) -> Fatal {
    let error = error.into();
    let message = message![
        "THE PRIMARY STAYS FROZEN: ",
        error,
        "; hint: run the same command again, or abort with ",
        Command::syncer("switch --abort")
    ];
    Fatal::new(error.exit, message)
}
