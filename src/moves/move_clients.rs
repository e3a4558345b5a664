//! `Move`, the entry point of `promote` and `switch`: selects the streams, runs their preflight
//! checks, and promotes them. The command line adds only the output and the prompt.

use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::{Command, Message, message};
use etcd_syncer_command::old_primary::primary_status::sort_endpoints;
use etcd_syncer_net::client::log_if_slow;
use etcd_syncer_replica::standby::Space;
use futures_util::future::try_join_all;
use tokio_util::task::AbortOnDropHandle;

use super::archive_recovery::open_archive::ArchiveFindings;
use super::context::assessment::Assessment;
use super::context::clusters::Clusters;
use super::context::promotion_signal::PromotionSignal;
use super::context::streams::{Streams, Wanted, with_stream_name};
use super::preflight::assess::{Promotable, assess};
use super::preflight::differences::caveats;
use super::preflight::incoming_streams;
use super::preflight::pause_and_space::{RewrittenSize, SAMPLE_KEYS, pause_for_requests};
use super::preflight::stranded_clients::{
    check_hook, check_renewals, check_route, check_tokens, check_version, require_countable,
};
use super::preflight::{lockouts, other_tenants, unreplicated_keys};
use super::report::advice::with_advice_of_move;
use super::report::caveat::Caveat;
use super::report::client_impact::{ClientImpact, RepeatedPuts, lost_locks};
use super::report::promotion::{Forecast, PromotionReport};
use super::report::step_timings::{FinishedStep, StepLog};
use super::rollback::abort::abort_promotion;
use super::rollback::after_failure::roll_back;
use super::run_move::{Confirmed, run_move};
use super::step_order_and_deadlines::MoveKind;
use super::steps::prepare_switch::{CatchUpMode, ready_to_switch, scan_keys, switchover_impact};
use super::steps::raise_index::IndexGoal;
use super::steps::refuse_early_watches::{self, Readers};
use super::steps::refuse_lock_waiters;
use super::steps::take_over::preload_ledger;
use super::steps::target_revision::failover_impact;
use super::steps::wait_for_clients::wait_for_clients;

/// The subject of the caveat about keys that no stream replicates.
const LEFT_BEHIND: &str = "scope";

const NEW_FAILOVER: &str = "the other site cannot be read, so THIS IS A NEW FAILOVER: if that site \
                            was chosen since, its later writes are lost";

/// A move that has passed its preflight checks, and has changed nothing yet.
pub struct Move {
    kind: MoveKind,
    pub streams: Streams,
    /// One for each selected stream.
    pub checks: Vec<Preflight>,
    _preloading: Vec<AbortOnDropHandle<()>>,
}

/// The results of one stream's preflight checks.
pub struct Preflight {
    pub assessment: Assessment,
    mode: CatchUpMode,
    pub forecast: Forecast,
    /// The facts behind the impact on clients. Only a new switchover has any.
    pub findings: etcd_syncer_replica::ClientImpact,
    readers: Option<Readers>,
    /// The revisions by which the move is known to raise the standby.
    padding: i64,
}

impl Preflight {
    /// True if no earlier command has begun the stream's promotion.
    fn is_new(&self) -> bool {
        self.assessment.promotion.is_none()
    }
}

impl Move {
    /// Runs the preflight checks of the stream in `options`, or of all streams.
    pub async fn check(options: Clusters, kind: MoveKind, is_all: bool) -> Result<Self, Fatal> {
        let mut streams =
            log_if_slow("querying both clusters", select(options, kind, is_all)).await?;
        // A switchover needs the ledger for its checks, and loads it there.
        let lost = streams.selected.iter().filter(|_| kind == MoveKind::Failover);
        let _preloading = lost.map(preload_ledger).collect();
        let checks = match preflight(&streams, kind).await {
            // A concurrent promotion has replaced the user. A new connection finds the other one.
            Err(error) if error.message.id() == Some("login-rejected") => {
                preflight(&streams, kind).await
            }
            checks => checks,
        };
        let checks = checks.map_err(|error| with_advice_of_move(error, kind))?;
        for (clusters, check) in streams.selected.iter_mut().zip(&checks) {
            if let Some(primary) = &mut clusters.primary {
                primary.endpoints = check.assessment.primary.sorted_endpoints();
            }
        }
        Ok(Self { kind, streams, checks, _preloading })
    }

    /// Tells the running instances that a move is in progress, until the signal ends.
    pub async fn announce(&self) -> PromotionSignal {
        log_if_slow("contacting the standby", PromotionSignal::begin(&self.streams.selected)).await
    }

    /// Promotes the streams, and returns a report for each. `show` is called with the stream's name
    /// for each finished step.
    pub async fn execute(
        &self,
        show: impl Fn(&str, &FinishedStep),
    ) -> Result<Vec<PromotionReport>, Fatal> {
        let streams = || self.streams.selected.iter().zip(&self.checks);
        let runs = streams().map(async |(clusters, check)| {
            let mut show = |step: &FinishedStep| show(&clusters.stream, step);
            let confirmed = Confirmed {
                kind: self.kind,
                mode: check.mode,
                archive_end: check.forecast.archive,
                readers: check.readers,
            };
            run_move(clusters, &check.assessment, confirmed, StepLog::new(&mut show))
                .await
                .map_err(|error| with_advice_of_move(error, self.kind))
                .map_err(|error| with_stream_name(clusters, error))
        });
        // The first error cancels the other streams, which is no different from a crash for them.
        let moved = try_join_all(runs).await;
        let representative = self.streams.representative();
        let clusters = &self.streams.selected[representative];
        let check = &self.checks[representative];
        let mut reports = match moved {
            Ok(reports) => reports,
            Err(error) => {
                let all: Vec<_> = self.checks.iter().map(|check| &check.assessment).collect();
                let mut show = |step: &FinishedStep| show(&clusters.stream, step);
                let failing = roll_back(clusters, &all, self.kind, error, StepLog::new(&mut show));
                return Err(failing.await);
            }
        };
        // Clients may have written since the preflight checks, whose result stands if the old
        // primary no longer responds.
        let left = unreplicated_keys::warning(clusters, &check.assessment).await;
        for (report, check) in reports.iter_mut().zip(&self.checks) {
            let losses = check
                .forecast
                .caveats
                .iter()
                .filter(|caveat| caveat.is_loss)
                .filter(|caveat| left.is_err() || caveat.subject != LEFT_BEHIND)
                .map(|caveat| &caveat.text)
                .chain(left.iter().flatten());
            // Only the forecast considers the standby's version.
            report.tokens_hang |= check.forecast.tokens_hang;
            report.lost_keys = losses.cloned().collect();
            let texts = |subjects: &[&str]| {
                let caveats = check.forecast.caveats.iter();
                let caveats = caveats.filter(|caveat| subjects.contains(&caveat.subject));
                caveats.map(|caveat| caveat.text.clone()).collect()
            };
            report.ownership_warnings = texts(&[other_tenants::OWNERSHIP]);
            report.client_warnings = texts(&[lockouts::SUBJECT, refuse_early_watches::SUBJECT]);
        }
        Ok(reports)
    }

    /// Waits for the clients to leave an old primary that is frozen, and describes those that
    /// stay. The `reports` are those of [`Self::execute`].
    pub async fn clients_left_behind(&self, reports: &[PromotionReport]) -> Option<Message> {
        let representative = self.streams.representative();
        let report = reports.get(representative)?;
        let has_failed = reports.iter().any(PromotionReport::has_failed_to_move_clients);
        let is_running = self.checks[representative].assessment.primary.has_response();
        if has_failed || !is_running || !report.is_primary_fenced {
            return None;
        }
        wait_for_clients(&self.streams.selected[representative]).await
    }

    /// Rolls back an unfinished move.
    pub async fn abort(
        mut options: Clusters,
        kind: MoveKind,
        is_all: bool,
        show: impl FnMut(&FinishedStep),
    ) -> Result<(), Fatal> {
        let selecting = async {
            if !is_all {
                // The abort explains an unreachable standby itself.
                options.order_endpoints().await;
                return Ok(Some(options));
            }
            // Any one stream aborts all. Prefer one that can reach the primary.
            let streams = select(options, kind, is_all).await?.selected.into_iter();
            Ok::<_, Fatal>(streams.max_by_key(|clusters| clusters.primary.is_some()))
        };
        match log_if_slow("querying both clusters", selecting).await? {
            Some(clusters) => log_if_slow("aborting", abort_promotion(&clusters, kind, show)).await,
            None => Ok(()),
        }
    }
}

async fn select(mut options: Clusters, kind: MoveKind, is_all: bool) -> Result<Streams, Fatal> {
    match kind {
        // The preflight checks query the primary anyway, and each query can take seconds.
        MoveKind::Failover => {
            options.failing_standby_endpoints = sort_endpoints(&mut options.standby).await;
        }
        MoveKind::Switchover => options.order_endpoints().await,
    }
    let wanted = match kind {
        _ if !is_all => Wanted::One,
        MoveKind::Failover => Wanted::All,
        MoveKind::Switchover => Wanted::AllOfPrimary,
    };
    Streams::select(&options, wanted).await
}

async fn preflight(streams: &Streams, kind: MoveKind) -> Result<Vec<Preflight>, Fatal> {
    let is_switchover = kind == MoveKind::Switchover;
    let mut checks = streams
        .check(async |clusters| {
            let querying = if is_switchover || clusters.recovery.archive.is_none() {
                "querying both clusters"
            } else {
                "querying both clusters and the archive"
            };
            let Promotable { assessment, archive } =
                log_if_slow(querying, assess(clusters, kind)).await?;
            let mut mode = CatchUpMode::Exact;
            if is_switchover {
                mode = log_if_slow(
                    "waiting for the standby to catch up",
                    ready_to_switch(clusters, &assessment),
                )
                .await?;
            }
            let prediction =
                forecast(clusters, &assessment, archive, is_switchover.then_some(mode));
            let Prediction { mut forecast, findings, padding } =
                log_if_slow("checking the effect on clients", prediction)
                    .await
                    .map_err(|error| offer_abort(clusters, &assessment, error))?;
            let others = streams.warning().map(|text| Caveat::new("streams", text));
            forecast.caveats.extend(others);
            if assessment.repeats_blindly {
                forecast.caveats.push(Caveat::new("roles", NEW_FAILOVER));
            }
            let mut readers = None;
            if !is_switchover {
                let checking = Readers::check(clusters, &assessment, &mut forecast.caveats);
                readers = log_if_slow("looking for watches on the standby", checking).await?;
            }
            Ok(Preflight { assessment, mode, forecast, findings, readers, padding })
        })
        .await?;
    let representative = streams.representative();
    let clusters = &streams.selected[representative];
    let left = unreplicated_keys::warning(clusters, &checks[representative].assessment).await;
    let unknown =
        |why: Fatal| message!["the primary may have keys that no stream replicates: ", why];
    if let Some(text) = left.unwrap_or_else(|why| Some(unknown(why))) {
        for check in &mut checks {
            let caveat = Caveat::loss(LEFT_BEHIND, text.clone());
            check.forecast.caveats.push(caveat);
        }
    }
    check_together(streams, &mut checks, kind)
        .await
        .map_err(|error| offer_abort(clusters, &checks[representative].assessment, error))?;
    Ok(checks)
}

/// The checks that concern all selected streams at once.
async fn check_together(
    streams: &Streams,
    checks: &mut [Preflight],
    kind: MoveKind,
) -> Result<(), Fatal> {
    let representative = streams.representative();
    let clusters = &streams.selected[representative];
    let is_new = checks[representative].is_new();
    let mut caveats = Vec::from_iter(check_hook(clusters, is_new, kind).await?);
    let is_new_switchover = is_new && kind == MoveKind::Switchover;
    let assessment = &checks[representative].assessment;
    let v2_keys = unreplicated_keys::check_v2_keys(clusters, assessment, is_new_switchover);
    caveats.extend(log_if_slow("looking for v2 keys", v2_keys).await?);
    if is_new {
        let checking = async {
            caveats.extend(check_version(clusters, assessment, kind).await?);
            caveats.extend(check_renewals(clusters, kind).await?);
            caveats.extend(check_route(clusters, assessment, kind).await);
            caveats.extend(lockouts::compare_endpoints(clusters, assessment).await);
            Ok::<_, Fatal>(())
        };
        log_if_slow("checking the endpoints", checking).await?;
    }
    let mut pairs = streams.selected.iter().zip(checks.iter());
    if let Some((clusters, check)) = pairs.find(|(_, check)| check.is_new()) {
        let found = log_if_slow(
            "looking for other clients of the standby",
            other_tenants::history(clusters, &check.assessment),
        )
        .await;
        let unknown =
            |why: Fatal| message!["the promotion may compact the history of others: ", why];
        caveats.extend(found.unwrap_or_else(|why| Some(Caveat::new("history", unknown(why)))));
    }
    for check in checks.iter_mut() {
        check.forecast.caveats.extend(caveats.iter().cloned());
        if is_new_switchover {
            lockouts::require_none(clusters, &check.forecast.caveats, &check.findings.locked_out)?;
        }
    }
    if is_new_switchover {
        log_if_slow("reading the metrics of the primary", require_countable(clusters)).await?;
    }
    log_if_slow("checking the standby's space", check_leased_keys(streams, checks, kind)).await?;
    let unfinished = checks.iter().find(|check| check.is_new());
    if let Some(check) = unfinished.filter(|_| kind == MoveKind::Switchover) {
        log_if_slow(
            "checking the other streams",
            streams.require_none_left_behind(check.assessment.cluster),
        )
        .await?;
    }
    Ok(())
}

/// Adds the way back to a refusal, if an earlier switchover has left the primary frozen.
fn offer_abort(clusters: &Clusters, assessment: &Assessment, error: Fatal) -> Fatal {
    let mut freezes = assessment.primary.statuses().flat_map(|status| &status.frozen_by);
    let is_frozen = freezes.any(|by| clusters.owns_freeze(*by, assessment.cluster));
    if !is_frozen || assessment.promotion.is_some() || !clusters.group.can_abort() {
        return error;
    }
    let abort = Command::syncer("switch --abort");
    error.with_hint(message!["the primary is frozen; unfreeze it with ", abort])
}

/// Forecasts the pause of a switchover, and refuses a move that may fill the standby.
async fn check_leased_keys(
    streams: &Streams,
    checks: &mut [Preflight],
    kind: MoveKind,
) -> Result<(), Fatal> {
    let new: Vec<_> =
        streams.selected.iter().zip(&*checks).filter(|(_, check)| check.is_new()).collect();
    let Some((first, _)) = new.first() else {
        return Ok(());
    };
    let padding = new.iter().map(|(_, check)| check.padding).max();
    let mut size = RewrittenSize::with_padding(padding.unwrap_or_default());
    let mut puts = Vec::new();
    let checking = async {
        let standby = first.standby().await?;
        let status = standby.cluster().status().await?;
        let space = Space::of(standby.cluster(), &status).await;
        let reads_max = match (kind, space.is_some_and(|space| size.may_exceed(space))) {
            (MoveKind::Failover, false) => return Ok(Ok(())),
            (MoveKind::Switchover, false) => SAMPLE_KEYS,
            // A refusal must not depend on a sample.
            (_, true) => usize::MAX,
        };
        for (clusters, Preflight { findings, .. }) in &new {
            let rewritten = match kind {
                MoveKind::Switchover => &findings.keys.rewritten,
                MoveKind::Failover => &scan_keys(clusters).await?.rewritten,
            };
            puts.push(RepeatedPuts {
                leased_keys: size.add(clusters, rewritten, reads_max).await?,
                merged_keys: findings.merged_keys,
                differences: findings.keys.differences,
            });
        }
        Ok::<_, Fatal>(space.map_or(Ok(()), |space| size.require_fit(space)))
    };
    let warning = match (kind, checking.await) {
        (MoveKind::Switchover, fit) => fit?.map(|()| None)?,
        (MoveKind::Failover, Ok(Err(why))) if !first.force => {
            return Err(why.with_hint("or pass --force, and risk a standby that accepts no writes"));
        }
        (MoveKind::Failover, Ok(fit)) => fit.err().map(|why| why.message),
        (MoveKind::Failover, Err(why)) => Some(message!["could not check for free space: ", why]),
    };
    let mut puts = puts.into_iter();
    let mut pause = size.pause();
    if kind == MoveKind::Switchover {
        let findings = new.iter().map(|(_, check)| &check.findings);
        pause += pause_for_requests(&mut first.standby().await?, findings).await?;
    }
    for Preflight { forecast, .. } in checks.iter_mut().filter(|check| check.is_new()) {
        let caveat = warning.clone().map(|text| Caveat::new("space", text));
        forecast.caveats.extend(caveat);
        if kind == MoveKind::Switchover {
            forecast.pause_seconds = Some(pause.as_secs_f64());
            forecast.repeated_puts = puts.next();
        }
        if forecast.clients.is_some_and(ClientImpact::lets_watches_resume) {
            let text = size.warning_for_watches();
            let caveat = text.map(|text| Caveat::new("watches", text));
            forecast.caveats.extend(caveat);
        }
    }
    Ok(())
}

struct Prediction {
    forecast: Forecast,
    findings: etcd_syncer_replica::ClientImpact,
    padding: i64,
}

/// Determines the caveats, the missing entries and the impact on clients. `mode` is set only for a
/// switchover.
async fn forecast(
    clusters: &Clusters,
    assessment: &Assessment,
    archive: ArchiveFindings,
    mode: Option<CatchUpMode>,
) -> Result<Prediction, Fatal> {
    let mut caveats = caveats(clusters, assessment, mode.is_some()).await?;
    let incoming_streams = incoming_streams::find(clusters, assessment).await?;
    if mode.is_none() && !clusters.force {
        incoming_streams::refuse_chain(&incoming_streams)?;
    }
    let left_behind = incoming_streams.iter().filter_map(incoming_streams::warning);
    caveats.extend(left_behind.map(|text| Caveat::new("streams", text)));
    let warnings = archive.warnings.into_iter();
    caveats.extend(warnings.map(|text| Caveat::new("archive", text)));
    let mut findings = etcd_syncer_replica::ClientImpact::default();
    let mut goal = IndexGoal::after(assessment, &assessment.checkpoint, false);
    let mut padding = 0;
    let clients = match mode {
        _ if assessment.is_open() => None,
        _ if assessment.promotion.is_some() => {
            failover_impact(clusters, assessment, None).await?;
            None
        }
        Some(mode) => {
            refuse_lock_waiters::wait_for_none(clusters).await?;
            let impact = switchover_impact(clusters, mode).await?;
            findings = impact.findings;
            padding = impact.missing_revisions;
            goal.is_planned = true;
            goal.enables_auth = impact.has_auth;
            Some(impact.clients)
        }
        None => {
            let impact = failover_impact(clusters, assessment, archive.end).await?;
            padding = impact.missing_revisions;
            let warning = etcd_syncer_replica::padding_warning(padding);
            caveats.extend(warning.map(|text| Caveat::new("history", text)));
            check_locks(clusters, assessment).await?;
            Some(impact.clients)
        }
    };
    let tokens_hang = clients.is_some() && check_tokens(clusters, goal, &mut caveats).await;
    let locks = findings.misaligned_leased_keys.as_deref();
    caveats.extend(locks.and_then(lost_locks).map(|text| Caveat::new("locks", text)));
    let keeps_history = clusters.sharing.keeps_history;
    let forecast = Forecast {
        clients: clients.map(|impact| impact.unless_compacted(keeps_history)),
        tokens_hang,
        missing_at_least: assessment.missing().filter(|_| mode.is_none()),
        missing_about: assessment.backlog().filter(|_| mode.is_none()),
        caveats,
        incoming_streams,
        is_primary_checked: assessment.primary.writability().is_known(),
        repeated_puts: None,
        pause_seconds: None,
        archive: archive.end,
    };
    Ok(Prediction { forecast, findings, padding })
}

/// Fails if a failover would give a lock a second holder.
async fn check_locks(clusters: &Clusters, assessment: &Assessment) -> Result<(), Fatal> {
    if assessment.checkpoint.is_by_content() {
        return Ok(());
    }
    // The failover checks again once it has taken over the stream, and reports a damaged ledger.
    let waiters = refuse_lock_waiters::Waiters::before(MoveKind::Failover, assessment);
    let locks = refuse_lock_waiters::find(clusters, waiters).await.unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot look for locks that have waiters");
        Vec::new()
    });
    refuse_lock_waiters::require_none(&locks, MoveKind::Failover)
}
