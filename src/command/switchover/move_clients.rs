//! `Move`, the entry point of `promote` and `switch`: selects the streams, runs their preflight
//! checks, and promotes them. The command line adds only the output and the prompt.

use std::collections::BTreeSet;

use futures_util::future::try_join_all;

use super::abort::abort_promotion;
use super::assessment::Assessment;
use super::beyond_primary::failover_impact;
use super::caveats::{Caveat, caveats};
use super::clusters::Clusters;
use super::elevated_user::elevated_user;
use super::left_behind;
use super::preflight::assess;
use super::prepare_switch::{CatchUpMode, ready_to_switch, switchover_impact};
use super::promotion_signal::PromotionSignal;
use super::report::{Forecast, PromotionReport};
use super::roll_back::roll_back;
use super::run_move::run_move;
use super::step::MoveKind;
use super::step_timings::{FinishedStep, Steps};
use super::streams::{Streams, Wanted, naming};
use crate::client::log_if_slow;
use crate::exit::Fatal;

/// The subject of the caveat about keys that no stream replicates.
const LEFT_BEHIND: &str = "scope";

/// A move that has passed its preflight checks, and has changed nothing yet.
pub struct Move {
    kind: MoveKind,
    pub streams: Streams,
    /// One for each selected stream.
    pub checks: Vec<Preflight>,
}

/// The results of one stream's preflight checks.
pub struct Preflight {
    pub assessment: Assessment,
    mode: CatchUpMode,
    pub forecast: Forecast,
    /// The users whose password was not replicated.
    pub locked_out: BTreeSet<String>,
}

impl Move {
    /// Runs the preflight checks of the stream in `options`, or of all streams.
    pub async fn check(options: Clusters, kind: MoveKind, is_all: bool) -> Result<Self, Fatal> {
        let selecting = Box::pin(select(options, kind, is_all));
        let streams = log_if_slow("querying both clusters", selecting).await?;
        let checks = Box::pin(preflight(&streams, kind)).await?;
        Ok(Self {
            kind,
            streams,
            checks,
        })
    }

    /// Tells the running instances that a move is in progress, until the signal ends.
    pub async fn announce(&self) -> PromotionSignal {
        let beginning = PromotionSignal::begin(&self.streams.selected);
        log_if_slow("contacting the standby", beginning).await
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
            let (how, steps) = ((self.kind, check.mode), Steps::new(&mut show));
            let moved = Box::pin(run_move(clusters, &check.assessment, how, steps)).await;
            moved.map_err(|error| naming(clusters, error))
        });
        // The first error cancels the other streams, which is no different from a crash for them.
        let moved = try_join_all(runs).await;
        let (clusters, check) = self.streams.with_primary(&self.checks);
        let mut reports = match moved {
            Ok(reports) => reports,
            Err(error) => {
                let all: Vec<_> = self.checks.iter().map(|it| &it.assessment).collect();
                let mut show = |step: &FinishedStep| show(&clusters.stream, step);
                let failing = roll_back(clusters, &all, self.kind, error, Steps::new(&mut show));
                return Err(Box::pin(failing).await);
            }
        };
        // Clients may have written since the preflight checks, whose result stands if the old
        // primary no longer responds.
        let left = left_behind::warning(clusters, &check.assessment).await;
        for (report, check) in reports.iter_mut().zip(&self.checks) {
            let losses = check.forecast.caveats.iter().filter(|it| it.is_loss);
            let losses = losses.filter(|it| left.is_err() || it.subject != LEFT_BEHIND);
            let losses = losses.map(|it| &it.text).chain(left.iter().flatten());
            report.lost_keys = losses.cloned().collect();
        }
        Ok(reports)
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
            Ok::<_, Fatal>(streams.max_by_key(|it| it.primary.is_some()))
        };
        match log_if_slow("querying both clusters", Box::pin(selecting)).await? {
            Some(it) => log_if_slow("aborting", Box::pin(abort_promotion(&it, show))).await,
            None => Ok(()),
        }
    }
}

async fn select(mut options: Clusters, kind: MoveKind, is_all: bool) -> Result<Streams, Fatal> {
    options.order_endpoints().await;
    let wanted = match kind {
        _ if !is_all => Wanted::One,
        MoveKind::Failover => Wanted::All,
        MoveKind::Switchover => Wanted::AllOfPrimary,
    };
    Box::pin(Streams::select(&options, wanted)).await
}

async fn preflight(streams: &Streams, kind: MoveKind) -> Result<Vec<Preflight>, Fatal> {
    let is_switchover = kind == MoveKind::Switchover;
    let checking = streams.check(async |clusters| {
        let assessing = Box::pin(assess(clusters));
        let assessment = log_if_slow("querying both clusters", assessing).await?;
        let mut mode = CatchUpMode::Exact;
        if is_switchover {
            let waiting = Box::pin(ready_to_switch(clusters, &assessment));
            mode = log_if_slow("waiting for the standby to catch up", waiting).await?;
        }
        let forecasting = forecast(clusters, &assessment, is_switchover.then_some(mode));
        let forecasting = log_if_slow("checking the effect on clients", Box::pin(forecasting));
        let (mut forecast, locked_out) = forecasting.await?;
        let others = streams.warning().map(|text| Caveat::new("streams", text));
        forecast.caveats.extend(others);
        Ok(Preflight {
            assessment,
            mode,
            forecast,
            locked_out,
        })
    });
    let mut checks = checking.await?;
    let (clusters, check) = streams.with_primary(&checks);
    let left = left_behind::warning(clusters, &check.assessment).await;
    let unknown = |why| format!("the primary may have keys that no stream replicates: {why}");
    if let Some(text) = left.unwrap_or_else(|why| Some(unknown(why))) {
        for check in &mut checks {
            let caveat = Caveat::loss(LEFT_BEHIND, text.clone());
            check.forecast.caveats.push(caveat);
        }
    }
    let unfinished = checks.iter().find(|it| it.assessment.promotion.is_none());
    if let Some(Preflight { assessment, .. }) = unfinished.filter(|_| is_switchover) {
        let checking = streams.require_none_left_behind(assessment);
        log_if_slow("checking the other streams", Box::pin(checking)).await?;
    }
    Ok(checks)
}

/// Determines the caveats, the missing entries and the impact on clients, and lists the users that
/// will be locked out. `mode` is set only for a switchover.
async fn forecast(
    clusters: &Clusters,
    assessment: &Assessment,
    mode: Option<CatchUpMode>,
) -> Result<(Forecast, BTreeSet<String>), Fatal> {
    let mut caveats = Box::pin(caveats(clusters, assessment, mode.is_some())).await?;
    let elevated = Box::pin(elevated_user(clusters, assessment)).await?;
    caveats.extend(elevated.map(|user| Caveat::new("users", user.warning())));
    let (clients, locked_out) = match mode {
        _ if assessment.promotion.is_some() => (None, None),
        Some(mode) => Some(switchover_impact(clusters, assessment, mode).await?).unzip(),
        None => (Some(failover_impact(clusters, assessment).await?), None),
    };
    let forecast = Forecast {
        clients,
        missing_at_least: assessment.missing().filter(|_| mode.is_none()),
        missing_about: assessment.backlog().filter(|_| mode.is_none()),
        caveats,
        is_primary_checked: assessment.primary.has_response(),
    };
    Ok((forecast, locked_out.unwrap_or_default()))
}
