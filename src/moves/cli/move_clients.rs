//! The dialogue of a failover or a switchover: the summary, the prompt, the progress and the
//! result, for one stream or for all.

use std::cell::RefCell;
use std::io::{self, Write};
use std::time::Duration;

use etcd_syncer_base::command_hints::Connections;
use etcd_syncer_base::exit::{Cause, Exit, Fatal, fatal};
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_base::text::{Command, Message, message};
use etcd_syncer_command::console::confirm::confirm;
use etcd_syncer_command::console::output::{self, output_error};
use etcd_syncer_command::console::unix_signals::{stop_on_signals, survive_hangups};
use etcd_syncer_config::Setting;
use etcd_syncer_net::client::log_if_slow;
use etcd_syncer_roles::{End, Roles, Survey, WRONG_DIRECTION};
use itertools::izip;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde::Serialize;

use super::progress::{SharedProgress, printer};
use super::summary::{Summary, row};
use super::{Common, report_text, several, way_back};
use crate::context::assessment::split_brain;
use crate::{
    Clusters, Forecast, Move, MoveKind, Preflight, PromotionReport, RouteReport, Streams,
    list_of_streams,
};

/// The JSON output: one stream's report, or with `--all-streams` a list of reports.
#[derive(Serialize)]
struct Json<'a, T> {
    #[serde(flatten)]
    single: Option<&'a T>,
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
        single: reports.first().filter(|_| !args.all_streams),
        streams: args.all_streams.then_some(reports),
        other_streams: &streams.others,
    }
}

/// Each stream has several connections.
fn allow_many_connections() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    let limit = Rlimit { current: maximum, maximum };
    if let Err(error) = setrlimit(Resource::Nofile, limit) {
        tracing::debug!(%error, "cannot raise the limit of open files");
    }
}

/// `settings` are only for the way back, so an error in them does not prevent the move.
pub(super) fn run(
    args: &Common,
    options: Clusters,
    connections: &Connections,
    kind: MoveKind,
    settings: Result<Vec<Setting>, Fatal>,
) -> Result<Exit, Fatal> {
    let runtime = etcd_syncer_command::runtime()?;
    if args.all_streams {
        allow_many_connections();
    }
    if args.abort {
        let rollback = Move::abort(
            options,
            kind,
            args.all_streams,
            printer(args.dialogue.verbose, connections),
        );
        return runtime.block_on(rollback).map(|()| Exit::Ok);
    }
    let surveyor = options.surveyor();
    let plan = match runtime.block_on(Move::check(options, kind, args.all_streams)) {
        Err(refusal) if refusal.message.id() == Some(WRONG_DIRECTION) => {
            let survey = runtime.block_on(log_if_slow("reading the roles", surveyor.read()));
            return unless_goal_holds(refusal, &survey, args.dialogue.json);
        }
        plan => plan?,
    };
    let streams = &plan.streams;
    let checks = &plan.checks;
    print_summary(args, streams, checks, kind).map_err(output_error)?;
    if args.dialogue.dry_run {
        return finish_dry_run(args, streams, checks);
    }
    if !args.dialogue.yes {
        let (verb, name) = match kind {
            MoveKind::Failover => ("Fail over", "failover"),
            MoveKind::Switchover => ("Switch over", "switchover"),
        };
        let host = connections.standby.host().unwrap_or_default();
        let refusal = format!("{name} cancelled: nothing was changed");
        confirm(&format!("{verb} to the standby at {host}?"), &refusal)?;
    }
    let signal = runtime.block_on(plan.announce());
    let result = runtime.block_on(execute(args, connections, &plan, settings));
    runtime.block_on(signal.end());
    result
}

/// A move to a site that is the primary, and has its standby, succeeds without doing anything.
fn unless_goal_holds(refusal: Fatal, survey: &Survey, as_json: bool) -> Result<Exit, Fatal> {
    if !survey.topology.is_pair() || survey.roles() != Roles::Protected(End::Target) {
        return Err(refusal);
    }
    output::print(&serde_json::json!({ "changed": false }), as_json, |_, out| {
        write!(out, "Nothing was changed: {}.", survey.summary())
    })?;
    Ok(Exit::Ok)
}

/// Turns a signal into an error, because the primary may be frozen by then. That also kills the
/// hook, whose process group the signal does not reach. A lost terminal does not interrupt the
/// move, because the operator could not repeat it.
pub(super) async fn unless_interrupted<T>(
    execution: impl Future<Output = Result<T, Fatal>>,
) -> Result<T, Fatal> {
    let stop = stop_on_signals(std::future::ready(()))?;
    survive_hangups("the move continues")?;
    let interrupted = message![
        "interrupted: until the move is finished, clients may be unable to write to either cluster",
        hint = "run this command again, which also repeats any --on-open command"
    ];
    let result = stop.run_until_cancelled(execution).await;
    result.unwrap_or_else(|| Err(Fatal::new(Cause::Failed, interrupted)))
}

fn print_summary(
    args: &Common,
    streams: &Streams,
    checks: &[Preflight],
    kind: MoveKind,
) -> io::Result<()> {
    let mut texts = Vec::new();
    let mut err = io::stderr();
    for (clusters, check) in streams.selected.iter().zip(checks) {
        let summary = Summary {
            assessment: &check.assessment,
            forecast: &check.forecast,
            locked_out: &check.findings.locked_out,
            recovery: &clusters.recovery,
            handover: &clusters.handover,
            connections: &clusters.connections(),
            is_switchover: kind == MoveKind::Switchover,
            is_detailed: args.dialogue.dry_run || args.dialogue.verbose,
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
    super::summary::show(&several::merge(texts))
}

fn finish_dry_run(args: &Common, streams: &Streams, checks: &[Preflight]) -> Result<Exit, Fatal> {
    let mut forecasts = Vec::new();
    for (clusters, Preflight { forecast, .. }) in streams.selected.iter().zip(checks) {
        etcd_syncer_source::files::check_data_dirs(&clusters.recovery.data_dirs)?;
        let stream = &clusters.stream;
        forecasts.push(StreamForecast { stream, forecast });
    }
    if args.dialogue.json {
        output::print_json(&json(args, streams, &forecasts))?;
    }
    let is_checked = |check: &Preflight| {
        check.forecast.is_primary_checked || check.assessment.promotion.is_some()
    };
    let has_warnings = checks.iter().any(|check| !check.forecast.caveats.is_empty());
    let verdict = if !checks.iter().all(is_checked) {
        "nothing was changed. Make sure that no client can write to the primary."
    } else if has_warnings {
        "nothing was changed. Read the warnings above first."
    } else {
        "all checks passed, and nothing was changed."
    };
    writeln!(io::stderr(), "Dry run: {verdict}").map_err(output_error)?;
    let mut all = streams.selected.iter().zip(checks);
    if all.any(|(clusters, Preflight { assessment, .. })| {
        assessment.is_open() && assessment.has_rival(clusters.handover.fencing)
    }) {
        return Err(split_brain());
    }
    Ok(Exit::Ok)
}

async fn execute(
    args: &Common,
    connections: &Connections,
    plan: &Move,
    settings: Result<Vec<Setting>, Fatal>,
) -> Result<Exit, Fatal> {
    let progress =
        RefCell::new(SharedProgress::new(args.dialogue.verbose, args.all_streams, connections));
    let execution = plan.execute(|stream, step| progress.borrow_mut().show(stream, step));
    let streams = &plan.streams;
    let mut reports = several::with_common_figures(unless_interrupted(execution).await?);
    // With --hold, the clients have that time to move.
    let mut left_behind = None;
    if args.hold.is_none() {
        left_behind = unless_stopped(plan.clients_left_behind(&reports)).await?;
        reports.iter_mut().for_each(|report| report.clients_left_behind.clone_from(&left_behind));
    }
    let printed = output::print(&json(args, streams, &reports), args.dialogue.json, |_, out| {
        print_result(args, streams, &reports, out)?;
        way_back::print(&reports, connections, settings, out)
    });
    // The leases must be renewed even if the terminal is closed.
    if let Some(time) = args.hold {
        hold(streams, time).await?;
        left_behind = unless_stopped(plan.clients_left_behind(&reports)).await?;
    }
    printed?;
    let mut all = izip!(&streams.selected, &plan.checks, &reports);
    if all.any(|(clusters, check, report)| leaves_rival(clusters, check, report)) {
        return Err(split_brain());
    }
    require_route(reports.iter().flat_map(|report| &report.application_endpoint))?;
    require_none_left(left_behind)?;
    let site = streams.selected.first().and_then(|clusters| clusters.standby.site());
    exit_after_hook(reports.into_iter().find_map(|report| report.on_open?.error), site)
}

/// True if the command has seen the old primary accept writes, and has not frozen it.
fn leaves_rival(clusters: &Clusters, check: &Preflight, report: &PromotionReport) -> bool {
    let has_step = |id| report.steps.iter().any(|step| step.id == id);
    let fencing = clusters.handover.fencing;
    if has_step("primary-returned") {
        return check.assessment.replaces_primary(fencing);
    }
    let has_frozen = has_step("primary-frozen") || report.seconds_without_writes.is_some();
    check.assessment.has_rival(fencing) && !has_frozen
}

/// Lets a signal end the wait for the clients. The move is then still reported.
pub(super) async fn unless_stopped(
    waiting: impl Future<Output = Option<Message>>,
) -> Result<Option<Message>, Fatal> {
    let stop = stop_on_signals(std::future::ready(()))?;
    let interrupted = || Some("the wait for the old primary's clients was interrupted".into());
    Ok(stop.run_until_cancelled(waiting).await.unwrap_or_else(interrupted))
}

pub(super) fn require_none_left(clients: Option<Message>) -> Result<(), Fatal> {
    let Some(clients) = clients else {
        return Ok(());
    };
    Err(fatal![
        Cause::Failed,
        "the new primary accepts writes, but NOT ALL CLIENTS HAVE MOVED: ",
        clients,
        hint = "they read outdated values: point them at the new primary, or stop the old \
                primary's members",
        hint = "to check again, repeat this command"
    ]
    .with_id("clients-not-moved"))
}

/// Fails if `--application-endpoint` has not reached the new primary in time.
pub(super) fn require_route<'a>(
    routes: impl Iterator<Item = &'a RouteReport>,
) -> Result<(), Fatal> {
    for RouteReport { url, error, .. } in routes {
        if let Some(error) = error {
            return Err(fatal![
                Cause::Failed,
                "the standby accepts writes, but APPLICATIONS DO NOT REACH IT: {url} {error}",
                hint = "repair the load balancer, DNS name or Service; with HAProxy, read the log \
                        of etcd-route.sh",
                hint = "the move itself is complete; check the route with ",
                Command::syncer("status")
            ]
            .with_id("applications-not-moved"));
        }
    }
    Ok(())
}

/// With named sites, `switch` can only be repeated while the old primary runs, which the hook may
/// have stopped.
pub(super) fn exit_after_hook(error: Option<String>, site: Option<&str>) -> Result<Exit, Fatal> {
    let Some(error) = error else {
        return Ok(Exit::Ok);
    };
    let repetition = match site {
        Some(site) => message![Command::syncer("promote").option("to", site)],
        None => "this command again".into(),
    };
    Err(fatal![
        Cause::Failed,
        "the standby accepts writes, but --on-open {error}",
        hint = "move the clients manually, or run ",
        repetition,
        " to repeat --on-open"
    ])
}

fn print_result(
    args: &Common,
    streams: &Streams,
    reports: &[PromotionReport],
    out: &mut Vec<u8>,
) -> io::Result<()> {
    let standby = &streams.selected[0].standby.connection_flags;
    report_text::print_headline(reports, standby, streams.warning().as_ref(), out)?;
    let mut texts = Vec::new();
    for (clusters, report) in streams.selected.iter().zip(reports) {
        let mut text = Vec::new();
        let flags = &clusters.standby.connection_flags;
        report_text::print_outcome(report, flags, args.dialogue.verbose, &mut text)?;
        texts.push((report.stream.as_str(), text));
    }
    out.write_all(several::merge(texts).as_bytes())
}

async fn hold(streams: &Streams, time: Duration) -> Result<(), Fatal> {
    // The move's signal handlers stay installed, so a signal no longer ends the process.
    let stop = stop_on_signals(std::future::ready(()))?;
    let mut err = io::stderr();
    // Continue even if the terminal is closed.
    let text = humantime::format_duration(time);
    let _gone = writeln!(err, "\nRenewing leases for {text}: move the clients now.");
    let renewal = streams.check(async |clusters| crate::hold_leases(clusters, time).await);
    let Some(counts) = stop.run_until_cancelled(renewal).await else {
        return Err(fatal![
            Cause::Failed,
            "interrupted: the standby accepts writes, and --hold has ended early"
        ]);
    };
    let left = counts?.into_iter().max().unwrap_or_default();
    let _gone = writeln!(err, "Stopped renewing {}.", pluralize(left, "lease"));
    Ok(())
}

#[cfg(test)]
mod tests;
