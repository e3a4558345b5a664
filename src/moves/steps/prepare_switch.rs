//! The steps of `switch` before the freeze: checks that the primary can be frozen, waits until the
//! standby follows closely, and does all the slow work while clients can still write.

use std::collections::BTreeMap;
use std::time::Duration;

use etcd_client::AlarmType;
use etcd_syncer_base::etcd::ids::{LeaseId, MemberId, RaftIndex, Revision};
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_base::text::{Command, Side, message};
use etcd_syncer_command::old_primary::freeze_alarms::{
    is_out_of_space, nospace_lifts_corrupt, require_auth_kept,
};
use etcd_syncer_command::stream::diverged_history::diverged_history_message;
use etcd_syncer_command::stream::wait_for_stream;
use etcd_syncer_command::stream::wait_for_stream::Goal;
use etcd_syncer_model::pipeline::{freeze, liveness_probe, reserved};
use etcd_syncer_net::client::{Cluster, MemberClients, log_if_slow};
use etcd_syncer_replica::standby::{EtcdStandby, Standby as _};
use etcd_syncer_replica::{
    LeaseKeeper, Reach, ScannedKeys, Watermark, client_impact, moved_leases, padding_warning,
    scan_revisions,
};
use tokio::time::Instant;

use super::catch_up_policy::{CatchUpPolicy, Decision, Probe};
use super::grant_writes::EarlyGrant;
use super::pacer::Pacer;
use super::raise_index::IndexGoal;
use super::refuse_chain::refuse_chain;
use super::revoke_ended_leases::revoke_ended_leases;
use super::target_revision::{require_reach, seen_up_to};
use super::{refuse_inexact_keys, refuse_lock_waiters, refuse_stray_writes, wait_for_instance};
use crate::context::assessment::Assessment;
use crate::context::clusters::Clusters;
use crate::report::client_impact::ClientImpact;
use crate::report::step_timings::{Outcome, StepLog};

const PROBE_EVERY: Duration = Duration::from_secs(1);
/// An aligned standby starts merging if it is more than this many revisions behind, and the gap has
/// not shrunk since the previous comparison or persists after `EXACT_WITHIN`.
const GAP_MIN: i64 = 500;
const COMPARE_EVERY: Duration = Duration::from_secs(3);
const EXACT_WITHIN: Duration = Duration::from_secs(45);
/// The preparation is repeated if the primary wrote more entries than this (half of
/// `Margins::later_revisions`) in the meantime. A busy primary may always do so, hence the
/// limit `PREPARED_MAX`.
const FRESH_ENTRIES: u64 = 10_000;
const PREPARED_MAX: usize = 3;

/// How the standby catches up with the primary before a switchover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CatchUpMode {
    /// By normal replication, without forcing revisions to be merged.
    Exact,
    /// By merging revisions, because the primary creates them faster than the standby can replay
    /// them one by one.
    Merging,
}

/// Verifies that the primary can be frozen and that the standby follows it.
pub(crate) async fn ready_to_switch(
    clusters: &Clusters,
    assessment: &Assessment,
) -> Result<CatchUpMode, Fatal> {
    // The later checks and the report rely on what the members have reported.
    if !assessment.is_open() && !assessment.primary.has_quorum() {
        // A lasting failure has a more precise message.
        require_root(clusters).await?;
        return Err(fatal![
            Cause::Failed,
            "the primary did not report its status in time",
            hint = "run this command again"
        ]);
    }
    if assessment.promotion.is_some() {
        let is_stale = assessment.is_open() && assessment.primary.accepts_writes();
        if is_stale && clusters.group.is_all_streams() {
            return Err(fatal![
                Cause::Failed,
                "this stream was promoted earlier and no longer replicates, so the standby would \
                 open without the primary's later writes",
                hint = "start a new stream in its place (see multiple-streams.md)"
            ]);
        }
        if is_stale {
            return Err(fatal![
                Cause::Failed,
                "the standby was promoted earlier, so nothing can be switched, and the cluster at \
                 --primary-endpoints accepts writes",
                hint = "if that cluster is a standby by now, swap the --primary-* and --standby-* options",
                hint = "otherwise this is a split brain: freeze it with ",
                Command::syncer("promote --fence-primary")
            ]
            .with_id("already-promoted"));
        }
        return Ok(CatchUpMode::Exact);
    }
    if assessment.checkpoint.is_marked_diverged() {
        return Err(Fatal::new(Cause::Failed, diverged_history_message()));
    }
    let primary = require_root(clusters).await?;
    // The checkpoint was read first, so the primary can be behind it only after a restore.
    if primary.revision().await? < assessment.checkpoint.revision.0 {
        return Err(Fatal::new(Cause::Failed, diverged_history_message()));
    }
    let earlier = clusters.frozen_for(&primary, assessment.cluster).await?;
    if earlier.has_any {
        return Ok(CatchUpMode::Exact);
    }
    require_auth_kept(&primary, clusters.handover.unchecked_auth).await?;
    refuse_chain(clusters, assessment, &primary).await?;
    let mut standby = clusters.standby().await?;
    let source = wait_for_stream::source_traits(&mut standby, &clusters.stream).await?;
    if source.polls_users_and_leases
        && let Some(why) = wait_for_stream::request_poll(&mut standby, &clusters.stream).await?
    {
        return Err(Fatal::new(Cause::Failed, why));
    }
    let mode = wait_for_standby(clusters, &primary, CatchUpMode::Exact).await?;
    refuse_stray_writes::wait_for_repair(clusters).await?;
    Ok(mode)
}

async fn require_root(clusters: &Clusters) -> Result<Cluster, Fatal> {
    let primary = clusters.connect_primary().await.map_err(|error| {
        error.with_hint(message![
            "if the primary is lost, fail over with ",
            Command::syncer("promote")
        ])
    })?;
    primary.require_root().await.map_err(|error| {
        error.with_hint("--primary-user must have role root to freeze the primary")
    })?;
    Ok(primary)
}

/// Waits until the standby's lag is short, because the primary stays frozen for that long. If
/// `mode` is `Exact` and only merging can close the gap, returns `Merging` early.
async fn wait_for_standby(
    clusters: &Clusters,
    primary: &Cluster,
    mode: CatchUpMode,
) -> Result<CatchUpMode, Fatal> {
    let mut standby = clusters.standby().await?;
    let is_aligned = clusters.checkpoint(&mut standby).await?.is_aligned();
    let steering = async {
        match mode {
            CatchUpMode::Exact if is_aligned => falls_behind(clusters, primary, &mut standby).await,
            CatchUpMode::Exact => std::future::pending().await,
            CatchUpMode::Merging => loop {
                wait_for_instance::request_merging(&mut standby, &clusters.stream).await;
                tokio::time::sleep(PROBE_EVERY).await;
            },
        }
    };
    tokio::select! {
        close = wait_for_low_lag(clusters, primary) => close.map(|()| mode),
        too_slow = steering => {
            too_slow?;
            refuse_inexact_keys::check_merging(&clusters.handover).map(|()| CatchUpMode::Merging)
        }
    }
}

/// The revision that the standby has replicated, and its distance from the primary's.
struct CatchUpProgress {
    replicated: i64,
    gap: i64,
}

/// Returns once the standby is making progress, but too slowly to catch up in time.
async fn falls_behind(
    clusters: &Clusters,
    primary: &Cluster,
    standby: &mut EtcdStandby,
) -> Result<(), Fatal> {
    let began = Instant::now();
    let mut previous: Option<CatchUpProgress> = None;
    loop {
        let replicated = clusters.checkpoint(standby).await?.revision.0;
        let gap = primary.revision().await? - replicated;
        let is_late = began.elapsed() > EXACT_WITHIN;
        if previous.is_some_and(|previous| {
            replicated > previous.replicated && gap > GAP_MIN && (gap >= previous.gap || is_late)
        }) {
            return Ok(());
        }
        previous = Some(CatchUpProgress { replicated, gap });
        tokio::time::sleep(COMPARE_EVERY).await;
    }
}

async fn wait_for_low_lag(clusters: &Clusters, primary: &Cluster) -> Result<(), Fatal> {
    let mut standby = clusters.standby().await?;
    let began = Instant::now();
    let mut policy = CatchUpPolicy::new();
    loop {
        let probed_at = Instant::now();
        // The alarm query is itself a log entry, so it marks the point that the standby must reach.
        let probe = liveness_probe::member(fastrand::u32(..));
        let mut alarms = primary.alarms_tagged_with(probe).await?;
        if alarms.iter().any(is_out_of_space) && can_freeze_when_full(primary).await {
            alarms.retain(|alarm| !is_out_of_space(alarm));
        }
        check_alarms(&alarms)?;
        let source = wait_for_stream::source_traits(&mut standby, &clusters.stream).await?;
        let goal = if source.sees_probes {
            Goal::Entry(probe, primary.index().await?)
        } else {
            Goal::Revision(Revision(primary.revision().await?))
        };
        let late = wait_for_stream::wait_for_goal(&mut standby, &clusters.stream, goal).await?;
        if let Some(why) = late {
            return Err(Fatal::new(Cause::Failed, why));
        }
        let lag = probed_at.elapsed();
        let checkpoint = clusters.checkpoint(&mut standby).await?;
        let current = standby.about().await?.revision;
        let reach = seen_up_to(clusters, checkpoint.revision.0).reach_from(current);
        // Clients would have to wait until an aligned standby has written these padding revisions.
        let is_padded = checkpoint.is_aligned() && reach != Reach::Skipped;
        let padding = if is_padded { checkpoint.revision.0 - current } else { 0 };
        match policy.decide(Probe { elapsed: began.elapsed(), lag, padding }) {
            Decision::Ready => return Ok(()),
            Decision::ProbeNow => {}
            Decision::ProbeLater => tokio::time::sleep(PROBE_EVERY).await,
            Decision::Refuse => return Err(too_far_behind(lag, padding)),
        }
    }
}

fn too_far_behind(lag: Duration, padding: i64) -> Fatal {
    if let Some(warning) = padding_warning(padding) {
        return Fatal::new(Cause::Failed, warning);
    }
    let missing =
        (padding > 0).then(|| format!(" and is missing {}", pluralize(padding, "revision")));
    fatal![
        Cause::Failed,
        format!(
            "the standby is {lag:.0?} behind{}, and is not catching up fast enough",
            missing.unwrap_or_default()
        ),
        hint = "switch over when the primary is less busy"
    ]
}

/// Like `wait_for_standby`, but switches `mode` to merging if necessary, and waits again.
async fn catch_up(
    clusters: &Clusters,
    primary: &Cluster,
    mode: &mut CatchUpMode,
) -> Result<(), Fatal> {
    loop {
        let needed = log_if_slow(
            "waiting for the standby to catch up",
            wait_for_standby(clusters, primary, *mode),
        )
        .await?;
        if std::mem::replace(mode, needed) == needed {
            return Ok(());
        }
    }
}

pub(crate) struct SwitchoverImpact {
    pub(crate) clients: ClientImpact,
    /// True if auth is enabled in the primary.
    pub(crate) has_auth: bool,
    pub(crate) missing_revisions: i64,
    /// The facts from which `clients` follows.
    pub(crate) findings: etcd_syncer_replica::ClientImpact,
}

/// How a switchover would affect clients now.
pub(crate) async fn switchover_impact(
    clusters: &Clusters,
    mode: CatchUpMode,
) -> Result<SwitchoverImpact, Fatal> {
    let mut standby = clusters.standby().await?;
    let stream = &clusters.stream;
    let recorded = clusters.recorded(&mut standby).await?;
    let mut findings =
        client_impact(&mut standby, stream, &recorded, &clusters.revision_scan()).await?;
    let seen = seen_up_to(clusters, recorded.checkpoint.revision.0);
    let current = standby.about().await?.revision;
    let reach = require_reach(seen, current)?;
    refuse_inexact_keys::check(&clusters.handover, findings.keys.differences)?;
    let clients = match &findings.misaligned_leased_keys {
        _ if reach == Reach::Skipped => {
            findings = etcd_syncer_replica::ClientImpact {
                locked_out: findings.locked_out,
                ..Default::default()
            };
            ClientImpact::Below
        }
        Some(keys) => {
            let is_merged = findings.is_merged || mode == CatchUpMode::Merging;
            ClientImpact::for_lossless(is_merged, findings.merged_keys, keys.len() as u64)
        }
        None => ClientImpact::Ahead,
    };
    Ok(SwitchoverImpact {
        clients,
        has_auth: recorded.state.auth().is_enabled(),
        missing_revisions: if reach == Reach::Skipped { 0 } else { seen.known - current },
        findings,
    })
}

/// What the preparation has established about the standby.
#[derive(Default)]
pub(crate) struct Prepared {
    /// The point up to which it has no stray writes.
    pub(crate) verified: Option<Watermark>,
    pub(crate) grant: Option<EarlyGrant>,
}

/// Does the slow work that does not disturb clients, and returns with the standby following
/// closely.
pub(crate) async fn prepare(
    clusters: &Clusters,
    primary: &Cluster,
    mut mode: CatchUpMode,
    keeper: &LeaseKeeper,
    steps: &mut StepLog<'_>,
) -> Result<Prepared, Fatal> {
    catch_up(clusters, primary, &mut mode).await?;
    let mut prepared = Prepared::default();
    for _ in 0..PREPARED_MAX {
        let mut pacer = match mode {
            CatchUpMode::Exact => Pacer::beside_replication(clusters, primary).await?,
            CatchUpMode::Merging => Pacer::unlimited(),
        };
        let began_at = primary.index().await?;
        prepare_at(clusters, began_at, primary, keeper, &mut pacer, steps).await?;
        // A merging instance does not repair stray writes; this command does so after the fence.
        if mode == CatchUpMode::Exact {
            prepared.verified = log_if_slow(
                "checking for stray writes",
                refuse_stray_writes::wait_for_repair(clusters),
            )
            .await?;
        }
        let keys = log_if_slow("reading the latest changes", scan_keys(clusters)).await?;
        refuse_inexact_keys::check(&clusters.handover, keys.differences)?;
        let revoking = revoke_ended_leases(clusters, keeper, &mut pacer);
        let revoked = log_if_slow("revoking ended leases", revoking).await?;
        if revoked > 0 {
            let what = format!("revoked {}", pluralize(revoked, "ended lease"));
            steps.detail("ended-leases-revoked", what);
        }
        refuse_lock_waiters::wait_for_none(clusters).await?;
        catch_up(clusters, primary, &mut mode).await?;
        let now = primary.index().await?;
        if now.0.saturating_sub(began_at.0) <= FRESH_ENTRIES {
            break;
        }
    }
    // The permissions come last, because the standby accepts stray writes from then on.
    let granting = EarlyGrant::request(clusters);
    prepared.grant = log_if_slow("granting write permissions", granting).await?;
    if prepared.grant.is_some() {
        catch_up(clusters, primary, &mut mode).await?;
    }
    Ok(prepared)
}

/// Reads now what the promotion would otherwise read while clients wait.
pub(crate) async fn scan_keys(clusters: &Clusters) -> Result<ScannedKeys, Fatal> {
    let mut standby = clusters.standby().await?;
    let stream = &clusters.stream;
    let recorded = clusters.recorded(&mut standby).await?;
    scan_revisions(&mut standby, stream, &recorded, &clusters.revision_scan()).await
}

async fn prepare_at(
    clusters: &Clusters,
    index: RaftIndex,
    primary: &Cluster,
    keeper: &LeaseKeeper,
    pacer: &mut Pacer<'_>,
    steps: &mut StepLog<'_>,
) -> Result<(), Fatal> {
    let _turn = log_if_slow("waiting for the other streams", clusters.group.turn()).await;
    let mut standby = clusters.standby().await?;
    let recorded = clusters.recorded(&mut standby).await?;
    let leases = moved_leases(&recorded.state);
    let goal = IndexGoal {
        primary: index,
        is_planned: true,
        enables_auth: recorded.state.auth().is_enabled(),
    };
    drop(recorded);
    log_if_slow("granting leases", grant_leases(&mut standby, keeper, &leases, pacer)).await?;
    steps.detail(
        "leases-granted-early",
        format!("granted {}, without keys", pluralize(leases.len(), "lease")),
    );
    steps.detail(
        "raising-started",
        "started raising the revision and raft index; clients can still write",
    );
    let raising = goal.raise(clusters, pacer);
    let revision = raise_revision(clusters, primary, &mut standby);
    let (raised, revision) = log_if_slow(
        "raising the revision and raft index",
        futures_util::future::join(raising, revision),
    )
    .await;
    steps.record(raised.step);
    if let Some(outcome) = revision? {
        steps.record(outcome);
    }
    Ok(())
}

async fn grant_leases(
    standby: &mut EtcdStandby,
    keeper: &LeaseKeeper,
    leases: &BTreeMap<LeaseId, i64>,
    pacer: &mut Pacer<'_>,
) -> Result<(), Fatal> {
    let mut missing = keeper.missing(leases);
    while missing.len() > pacer.slice() {
        let part = missing.split_off(missing.len() - pacer.slice());
        pacer.run(keeper.grant_part(standby, &part)).await?;
    }
    keeper.grant(standby, leases).await?;
    Ok(())
}

/// Raises the revision of an unaligned standby beyond the primary's.
async fn raise_revision(
    clusters: &Clusters,
    primary: &Cluster,
    standby: &mut EtcdStandby,
) -> Result<Option<Outcome>, Fatal> {
    if clusters.checkpoint(standby).await?.is_aligned() {
        return Ok(None);
    }
    let revision = primary.revision().await?;
    let padding = reserved::padding_key(&clusters.stream);
    let now = standby.about().await?.revision;
    if require_reach(seen_up_to(clusters, revision), now)? == Reach::Skipped {
        let what = format!("left the standby's revision at {now}, far below {revision}");
        return Ok(Some(Outcome::detail("revision-not-raised-early", what)));
    }
    let to = revision + i64::from(clusters.margins.later_revisions);
    // The checkpoint keeps changing, so the guard is that the standby has not been opened.
    let unopened = (reserved::open_key(&clusters.stream), 0);
    let raised = standby.raise_revision(&padding, Some(&unopened), to).await?;
    let what = format!("raised the standby's revision to {raised}");
    Ok(Some(Outcome::detail("revision-raised-early", what)))
}

/// Up to etcd 3.5, a rollback would lift the remaining NOSPACE alarm on each member until that
/// member restarts, so the members could apply different writes.
async fn can_freeze_when_full(primary: &Cluster) -> bool {
    let members = MemberClients::new(primary.endpoints().to_vec(), primary.session());
    let survey = members.survey_statuses().await;
    let mut statuses = survey.values();
    survey.is_complete() && statuses.all(|status| !nospace_lifts_corrupt(&status.version))
}

/// Fails if the primary has an alarm, because it cannot be frozen then.
fn check_alarms(alarms: &[(MemberId, AlarmType)]) -> Result<(), Fatal> {
    let Some((member, alarm)) = alarms.first() else {
        return Ok(());
    };
    if alarms.iter().any(|(member, _)| freeze::is_member(*member)) {
        return Err(fatal![
            Cause::ConcurrentMove,
            "another command is freezing the primary, or was interrupted while doing so: DO NOT \
             CLEAR ITS ALARMS",
            hint = "run this command again to see the result, or abort with ",
            Command::syncer("switch --abort")
        ]);
    }
    let disarm = Command::etcdctl(Side::Primary, "alarm disarm");
    let message = if alarms.iter().all(is_out_of_space) {
        message![
            "member {member} of the primary is out of space, and a full cluster cannot be frozen \
             safely unless every member responds and runs etcd 3.6 or later",
            hint = "restart the members one at a time with a higher --quota-backend-bytes, or free \
                    space (runbook failover-at-risk.md)",
            hint = "only then clear the alarm with ",
            disarm,
            ", and run this command again"
        ]
        .with_id("primary-out-of-space")
    } else {
        message![
            "the primary has an alarm ({alarm:?} on member {member})",
            hint = "repair the primary first, then run ",
            disarm
        ]
    };
    Err(Fatal::new(Cause::Failed, message))
}

#[cfg(test)]
mod tests {
    use etcd_syncer_base::etcd::ids::ClusterId;

    use super::*;

    #[test]
    fn error_never_suggests_clearing_the_alarms_of_a_switchover() {
        let freezing = (freeze::member(ClusterId(1), "s", 1), AlarmType::Nospace);
        let full = (MemberId(7), AlarmType::Nospace);
        assert!(check_alarms(&[]).is_ok());
        for (alarms, exit, clears) in [
            (vec![full], Cause::Failed, true),
            (vec![freezing], Cause::ConcurrentMove, false),
            (vec![full, freezing], Cause::ConcurrentMove, false),
        ] {
            let error = check_alarms(&alarms).unwrap_err();
            let suggests_disarm = error.message.contains("=PRIMARY alarm disarm");
            assert_eq!((error.cause, suggests_disarm), (exit, clears), "{error}");
        }
    }
}
