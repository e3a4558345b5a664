//! `Move`, the entry point of `promote` and `switch`: selects the streams, runs their preflight
//! checks, and promotes them. The command line adds only the output and the prompt.

use std::collections::BTreeSet;

use super::abort::abort_promotion;
use super::assessment::Assessment;
use super::caveats::{Caveat, caveats};
use super::clusters::Clusters;
use super::elevated_user::elevated_user;
use super::preflight::assess;
use super::prepare_switch::{CatchUpMode, ready_to_switch, switchover_impact};
use super::promote::{failover_impact, promote};
use super::promotion_signal::PromotionSignal;
use super::report::{Forecast, PromotionReport};
use super::step_timings::FinishedStep;
use super::streams::{Streams, Wanted};
use super::switch::switch;
use crate::client::log_if_slow;
use crate::exit::Fatal;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MoveKind {
    Failover,
    Switchover,
}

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
        let promoting = self.streams.promote(&self.checks, async |clusters, check| {
            let show = |step: &_| show(&clusters.stream, step);
            let (assessment, mode) = (&check.assessment, check.mode);
            match self.kind {
                MoveKind::Failover => Box::pin(promote(clusters, assessment, show)).await,
                MoveKind::Switchover => Box::pin(switch(clusters, assessment, mode, show)).await,
            }
        });
        promoting.await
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
        let subject = "streams";
        forecast
            .caveats
            .extend(streams.warning().map(|text| Caveat { subject, text }));
        Ok(Preflight {
            assessment,
            mode,
            forecast,
            locked_out,
        })
    });
    let checks = checking.await?;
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
    caveats.extend(elevated.map(|user| Caveat {
        subject: "users",
        text: user.warning(),
    }));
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
