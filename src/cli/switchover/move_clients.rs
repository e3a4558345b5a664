//! The control flow of a failover or a switchover: the summary, the prompt, the promotion and the
//! result, for one stream or for all.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io::{self, Write};
use std::path::PathBuf;
use std::time::Duration;

use futures_util::future::join_all;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde::Serialize;

use super::progress::{SharedProgress, printer};
use super::summary::{Summary, row};
use super::{Common, report_text, several};
use crate::cli::confirm::confirm;
use crate::cli::output::{self, output_error};
use crate::cli::signals_and_logging::stop_on_signals;
use crate::client::log_if_slow;
use crate::command::switchover::{
    self, Assessment, CatchUpMode, Caveat, Clusters, Forecast, PromotionReport, PromotionSignal,
    Streams, Wanted, list_of_streams,
};
use crate::etcd::plural::pluralize;
use crate::exit::{Exit, Fatal};

#[derive(Clone, Copy)]
pub(super) enum Move {
    Failover,
    Switchover { hold: Option<Duration> },
}

/// The results of one stream's preflight checks.
struct Preflight {
    assessment: Assessment,
    mode: CatchUpMode,
    forecast: Forecast,
    locked_out: BTreeSet<String>,
}

/// The JSON output: one stream's report, or with `--all-streams` a list of reports.
#[derive(Serialize)]
struct Json<'a, T> {
    #[serde(flatten)]
    one: Option<&'a T>,
    #[serde(skip_serializing_if = "Option::is_none")]
    streams: Option<&'a [T]>,
    /// The streams that still write to the standby.
    other_streams: &'a [String],
}

#[derive(Serialize)]
struct StreamForecast<'a> {
    stream: &'a str,
    #[serde(flatten)]
    forecast: &'a Forecast,
}

fn json<'a, T>(args: &Common, streams: &'a Streams, reports: &'a [T]) -> Json<'a, T> {
    Json {
        one: reports.first().filter(|_| !args.all_streams),
        streams: args.all_streams.then_some(reports),
        other_streams: &streams.others,
    }
}

pub(super) fn run(
    args: &Common,
    options: Clusters,
    kind: Move,
    file: Option<PathBuf>,
) -> Result<Exit, Fatal> {
    let mut connections = options.connections();
    (connections.config, connections.is_for_all_streams) = (file, args.all_streams);
    check_and_execute(args, options, kind).map_err(|fatal| fatal.completed(&connections))
}

async fn select(args: &Common, mut options: Clusters, kind: Move) -> Result<Streams, Fatal> {
    options.order_endpoints().await;
    let wanted = match kind {
        _ if !args.all_streams => Wanted::One,
        Move::Failover => Wanted::All,
        Move::Switchover { .. } => Wanted::AllOfPrimary,
    };
    if args.all_streams {
        // Each stream has several connections.
        let maximum = getrlimit(Resource::Nofile).maximum;
        if let Err(error) = setrlimit(
            Resource::Nofile,
            Rlimit {
                current: maximum,
                maximum,
            },
        ) {
            tracing::debug!(%error, "cannot raise the limit of open files");
        }
    } else if args.abort {
        // An abort explains an unreachable standby itself.
        return Ok(Streams {
            selected: vec![options],
            others: Vec::new(),
            user_sources: Vec::new(),
        });
    }
    Box::pin(Streams::select(&options, wanted)).await
}

fn check_and_execute(args: &Common, options: Clusters, kind: Move) -> Result<Exit, Fatal> {
    let runtime = crate::cli::runtime()?;
    let selecting = Box::pin(select(args, options, kind));
    let streams = runtime.block_on(log_if_slow("querying both clusters", selecting))?;
    if args.abort {
        // Any one stream aborts all. Prefer one that can reach the primary.
        if let Some(clusters) = streams
            .selected
            .iter()
            .max_by_key(|it| it.primary.is_some())
        {
            let aborting = switchover::abort_promotion(clusters, printer(args.verbose));
            runtime.block_on(log_if_slow("aborting", aborting))?;
        }
        return Ok(Exit::Ok);
    }
    let checks = runtime.block_on(Box::pin(preflight(&streams, kind)))?;
    print_summary(args, &streams, &checks, kind).map_err(output_error)?;
    if args.dry_run {
        return finish_dry_run(args, &streams, &checks);
    }
    if !args.yes {
        let (question, refusal) = match kind {
            Move::Failover => (
                "Fail over to this standby?",
                "failover cancelled: nothing was changed",
            ),
            Move::Switchover { .. } => (
                "Switch over to this standby?",
                "switchover cancelled: nothing was changed",
            ),
        };
        confirm(question, refusal)?;
    }
    let signals = join_all(streams.selected.iter().map(PromotionSignal::begin));
    let signals = runtime.block_on(log_if_slow("contacting the standby", signals));
    let moving = Box::pin(execute(args, &streams, &checks, kind));
    let moved = runtime.block_on(async {
        if args.hook.hook().is_none() {
            return moving.await;
        }
        // The hook runs in its own process group, which a signal to this command does not reach.
        let stop = stop_on_signals(std::future::ready(()))?;
        let interrupted = "interrupted, and the --on-open command was killed if it was running; \
                           hint: run this command again";
        let moved = stop.run_until_cancelled(moving).await;
        moved.unwrap_or_else(|| Err(Fatal::new(Exit::Failed, interrupted)))
    });
    runtime.block_on(join_all(signals.into_iter().map(PromotionSignal::end)));
    moved
}

async fn preflight(streams: &Streams, kind: Move) -> Result<Vec<Preflight>, Fatal> {
    let is_switchover = matches!(kind, Move::Switchover { .. });
    let checking = streams.check(async |clusters| {
        let assessing = Box::pin(switchover::assess(clusters));
        let assessment = log_if_slow("querying both clusters", assessing).await?;
        let mut mode = CatchUpMode::Exact;
        if is_switchover {
            let waiting = Box::pin(switchover::ready_to_switch(clusters, &assessment));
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

fn print_summary(
    args: &Common,
    streams: &Streams,
    checks: &[Preflight],
    kind: Move,
) -> io::Result<()> {
    let (mut texts, mut err) = (Vec::new(), io::stderr());
    for (clusters, check) in streams.selected.iter().zip(checks) {
        let summary = Summary {
            assessment: &check.assessment,
            forecast: &check.forecast,
            locked_out: &check.locked_out,
            recovery: &clusters.recovery,
            handover: &clusters.handover,
            connections: &clusters.connections(),
            is_switchover: matches!(kind, Move::Switchover { .. }),
            is_detailed: args.dry_run || args.verbose,
            is_one_of_several: args.all_streams,
        };
        let mut text = Vec::new();
        summary.print(&mut text)?;
        texts.push((clusters.stream.as_str(), text));
    }
    if args.all_streams {
        let names: Vec<_> = texts.iter().map(|(name, _)| name).collect();
        row(&mut err, "Streams", list_of_streams(&names))?;
    }
    err.write_all(several::merge(texts).as_bytes())
}

fn finish_dry_run(args: &Common, streams: &Streams, checks: &[Preflight]) -> Result<Exit, Fatal> {
    let mut forecasts = Vec::new();
    for (clusters, Preflight { forecast, .. }) in streams.selected.iter().zip(checks) {
        crate::source::files::check_data_dirs(&clusters.recovery.data_dirs)?;
        let stream = &clusters.stream;
        forecasts.push(StreamForecast { stream, forecast });
    }
    if args.json {
        output::print_json(&json(args, streams, &forecasts))?;
    }
    let is_checked =
        |it: &Preflight| it.forecast.is_primary_checked || it.assessment.promotion.is_some();
    let verdict = match checks.iter().all(is_checked) {
        true => "all checks passed, and nothing was changed.",
        false => "nothing was changed. Make sure that the primary is stopped.",
    };
    writeln!(io::stderr(), "Dry run: {verdict}").map_err(output_error)?;
    Ok(Exit::Ok)
}

async fn execute(
    args: &Common,
    streams: &Streams,
    checks: &[Preflight],
    kind: Move,
) -> Result<Exit, Fatal> {
    let progress = RefCell::new(SharedProgress::new(args.verbose, args.all_streams));
    let promoting = streams.promote(checks, async |clusters, check| {
        let show = |step: &_| progress.borrow_mut().show(&clusters.stream, step);
        let (assessment, mode) = (&check.assessment, check.mode);
        match kind {
            Move::Failover => Box::pin(switchover::promote(clusters, assessment, show)).await,
            Move::Switchover { .. } => {
                Box::pin(switchover::switch(clusters, assessment, mode, show)).await
            }
        }
    });
    let reports = several::with_common_figures(promoting.await?);
    output::print(&json(args, streams, &reports), args.json, |_, out| {
        print_result(args, streams, &reports, out)
    })?;
    if let Move::Switchover { hold: Some(time) } = kind {
        Box::pin(hold(streams, time)).await?;
    }
    let Some(error) = reports.into_iter().find_map(|it| it.on_open?.error) else {
        return Ok(Exit::Ok);
    };
    let message = format!(
        "the standby accepts writes, but --on-open {error}; hint: move the clients manually, or \
         run this command again to repeat --on-open"
    );
    Err(Fatal::new(Exit::Failed, message))
}

fn print_result(
    args: &Common,
    streams: &Streams,
    reports: &[PromotionReport],
    out: &mut Vec<u8>,
) -> io::Result<()> {
    report_text::print_headline(reports, streams.warning().as_deref(), out)?;
    let mut texts = Vec::new();
    for (clusters, report) in streams.selected.iter().zip(reports) {
        let (mut text, flags) = (Vec::new(), &clusters.standby.connection_flags);
        report_text::print_outcome(report, flags, args.verbose, &mut text)?;
        texts.push((report.stream.as_str(), text));
    }
    out.write_all(several::merge(texts).as_bytes())
}

async fn hold(streams: &Streams, time: Duration) -> Result<(), Fatal> {
    let mut err = io::stderr();
    // Continue even if the terminal is closed.
    let text = humantime::format_duration(time);
    let _gone = writeln!(err, "\nRenewing leases for {text}: move the clients now.");
    let holding = streams.check(async |clusters| switchover::hold_leases(clusters, time).await);
    let left = holding.await?.into_iter().max().unwrap_or_default();
    let _gone = writeln!(err, "Stopped renewing {}.", pluralize(left, "lease"));
    Ok(())
}

/// Determines the caveats, the missing entries and the impact on clients, and lists the users that
/// will be locked out. `mode` is set only for a switchover.
async fn forecast(
    clusters: &Clusters,
    assessment: &Assessment,
    mode: Option<CatchUpMode>,
) -> Result<(Forecast, BTreeSet<String>), Fatal> {
    let mut caveats = Box::pin(switchover::caveats(clusters, assessment, mode.is_some())).await?;
    let elevated = Box::pin(switchover::elevated_user(clusters, assessment)).await?;
    caveats.extend(elevated.map(|user| Caveat {
        subject: "users",
        text: user.warning(),
    }));
    let (clients, locked_out) = match mode {
        _ if assessment.promotion.is_some() => (None, None),
        Some(mode) => {
            Some(switchover::switchover_impact(clusters, assessment, mode).await?).unzip()
        }
        None => (
            Some(switchover::failover_impact(clusters, assessment).await?),
            None,
        ),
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

#[cfg(test)]
mod tests;
