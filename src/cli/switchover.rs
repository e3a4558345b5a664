//! The arguments, prompts and control flow of `etcd-syncer promote`, `switch` and `drill`. The
//! submodules handle `switch --back`, and format the summary, the progress and the result.

mod back;
mod progress;
mod report_text;
mod summary;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::path::PathBuf;
use std::time::Duration;

use self::progress::printer;
use self::summary::Summary;
use super::confirm::confirm;
use super::output::{self, output_error};
use crate::client::log_if_slow;
use crate::command::switchover::drill::DrillOptions;
use crate::command::switchover::{
    self, Assessment, CatchUpMode, Caveat, Clusters, Forecast, Handover, PromotionSignal,
    RecoveryOptions,
};
use crate::config::{self, HookArgs, PrimaryArgs, StandbyArgs, StreamName};
use crate::etcd::plural::pluralize;
use crate::exit::{Exit, Fatal};

/// The options that `promote` and `switch` share.
#[derive(Debug, clap::Args)]
struct Common {
    #[command(flatten)]
    standby: StandbyArgs,
    #[command(flatten)]
    primary: PrimaryArgs,
    #[command(flatten)]
    stream: StreamName,
    /// Roll back an unfinished failover or switchover. Not possible once the standby accepts
    /// writes.
    #[arg(long)]
    abort: bool,
    /// Do not prompt for confirmation.
    #[arg(long)]
    yes: bool,
    /// Run the preflight checks and show the effect on clients, without changing anything.
    #[arg(long)]
    dry_run: bool,
    /// Print the report as JSON.
    #[arg(long)]
    json: bool,
    /// Print every step with its duration.
    #[arg(long)]
    verbose: bool,
    #[command(flatten)]
    hook: HookArgs,
}

/// Options of `promote`.
#[derive(Debug, clap::Args)]
pub(super) struct Promote {
    /// Fail over even if the primary accepts writes. Later writes to the primary are lost.
    #[arg(long)]
    force: bool,
    /// Data directory of a stopped member of the primary, from which unreplicated entries are
    /// recovered first. Repeat for each member.
    #[arg(long, value_name = "DIR")]
    data_dir: Vec<PathBuf>,
    /// Fail over without recovering unreplicated entries from the members at --primary-endpoints.
    #[arg(long)]
    accept_loss: bool,
    /// Remove etcd-syncer's keys and user from a promoted cluster. Failback with `switch --back` is
    /// then no longer possible.
    #[arg(long, conflicts_with = "abort")]
    forget: bool,
    /// Freeze the old primary if it accepts writes, now or when it returns. Freezing it later
    /// requires a running etcd-syncer whose --primary-user has role root. Can also be set by
    /// repeating the command after the failover.
    #[arg(long, conflicts_with_all = ["abort", "forget"])]
    fence_primary: bool,
    #[command(flatten)]
    common: Common,
}

/// Options of `switch`.
#[derive(Debug, clap::Args)]
pub(super) struct Switch {
    /// Start a failback: make the old primary (--standby-endpoints) the standby of the cluster that
    /// replaced it (--primary-endpoints), by writing only the differences. Unreplicated writes on
    /// the old primary are listed and saved first.
    #[arg(long, conflicts_with_all = ["abort", "hold"])]
    back: bool,
    /// Directory for the snapshots of --back: a temporary one of the new primary, and one of the
    /// old primary if it has unreplicated writes.
    #[arg(long, value_name = "DIR", default_value = ".")]
    dir: PathBuf,
    /// Keep renewing the clients' leases for this long after the switchover, for clients that take
    /// longer than their lease's TTL to move.
    #[arg(long, value_name = "TIME", value_parser = config::period)]
    hold: Option<Duration>,
    #[command(flatten)]
    common: Common,
}

/// Options of `drill`.
#[derive(Debug, clap::Args)]
pub(super) struct Drill {
    #[command(flatten)]
    standby: StandbyArgs,
    #[command(flatten)]
    stream: StreamName,
    /// Directory that contains etcd and etcdutl. [default: search PATH]
    #[arg(long, value_name = "DIR")]
    etcd_dir: Option<PathBuf>,
    /// Directory for the temporary copy. Needs twice the size of the standby's database.
    #[arg(long, value_name = "DIR", default_value_os_t = std::env::temp_dir())]
    dir: PathBuf,
    /// Print the report as JSON.
    #[arg(long)]
    json: bool,
    /// Print every step with its duration.
    #[arg(long)]
    verbose: bool,
}

pub(super) fn drill(args: Drill) -> Result<Exit, Fatal> {
    let options = Clusters {
        force: true,
        ..Clusters::of_standby(args.standby.check()?, args.stream.name)
    };
    let drill_options = DrillOptions {
        etcd_dir: args.etcd_dir,
        dir: args.dir,
    };
    let drilling = switchover::drill(&options, &drill_options, printer(args.verbose));
    let drilling = log_if_slow("running the drill", drilling);
    let report = super::runtime()?.block_on(async {
        let stop = super::signals_and_logging::stop_on_signals(std::future::ready(()))?;
        let drilled = stop.run_until_cancelled(Box::pin(drilling)).await;
        let interrupted = "interrupted: the copy was deleted, and nothing was changed";
        drilled.unwrap_or_else(|| Err(Fatal::new(Exit::Failed, interrupted)))
    });
    let report = report.map_err(|fatal| fatal.completed(&options.connections()))?;
    output::print(&report, args.json, report_text::print_drill)?;
    Ok(Exit::Ok)
}

pub(super) fn promote(args: Promote, file: Option<PathBuf>) -> Result<Exit, Fatal> {
    if args.forget {
        let options = Clusters {
            force: args.force,
            ..options(&args.common)?
        };
        let forgotten = forget(&args.common, &options);
        return forgotten.map_err(|fatal| fatal.completed(&options.connections()));
    }
    let mut options = Clusters {
        recovery: RecoveryOptions {
            data_dirs: args.data_dir,
            accepts_loss: args.accept_loss,
        },
        force: args.force,
        ..options(&args.common)?
    };
    options.handover.fences_primary = args.fence_primary;
    run(&args.common, options, Move::Failover, file)
}

pub(super) fn switch(args: Switch, file: Option<PathBuf>) -> Result<Exit, Fatal> {
    if args.back {
        return back::main(&args.common, args.dir);
    }
    let options = Clusters {
        force: true,
        ..options(&args.common)?
    };
    run(
        &args.common,
        options,
        Move::Switchover { hold: args.hold },
        file,
    )
}

fn options(args: &Common) -> Result<Clusters, Fatal> {
    let standby = args.standby.clone().check()?;
    Ok(Clusters {
        primary: args.primary.clone().check(args.standby.min_version())?,
        handover: Handover {
            on_open: args.hook.hook(),
            fences_primary: false,
        },
        ..Clusters::of_standby(standby, args.stream.name.clone())
    })
}

fn forget(args: &Common, options: &Clusters) -> Result<Exit, Fatal> {
    let runtime = super::runtime()?;
    runtime.block_on(log_if_slow(
        "reading the promotion record",
        Box::pin(switchover::check_forget(options)),
    ))?;
    if args.dry_run {
        let what = "etcd-syncer's user and its keys under -etcd-syncer-meta-/ would be removed.";
        writeln!(io::stderr(), "Dry run: {what}").map_err(output_error)?;
        return Ok(Exit::Ok);
    }
    if !args.yes {
        let question = "Remove etcd-syncer's keys and user from this cluster? `etcd-syncer switch \
                        --back` and the guard of the old primary need them.";
        confirm(question, "nothing was removed")?;
    }
    let forgetting = switchover::forget(options, printer(args.verbose));
    runtime.block_on(log_if_slow(
        "removing etcd-syncer's keys and user",
        forgetting,
    ))?;
    Ok(Exit::Ok)
}

async fn hold(options: &Clusters, time: Duration) -> Result<(), Fatal> {
    let mut err = io::stderr();
    // Continue even if the terminal is closed.
    let text = humantime::format_duration(time);
    let _gone = writeln!(err, "\nRenewing leases for {text}: move the clients now.");
    let left = switchover::hold_leases(options, time).await?;
    let _gone = writeln!(err, "Stopped renewing {}.", pluralize(left, "lease"));
    Ok(())
}

#[derive(Clone, Copy)]
enum Move {
    Failover,
    Switchover { hold: Option<Duration> },
}

fn run(args: &Common, options: Clusters, kind: Move, file: Option<PathBuf>) -> Result<Exit, Fatal> {
    let mut connections = options.connections();
    connections.config = file;
    check_and_execute(args, options, kind).map_err(|fatal| fatal.completed(&connections))
}

/// Runs the preflight checks and prints their summary.
async fn preflight(
    args: &Common,
    options: &Clusters,
    kind: Move,
) -> Result<(Assessment, CatchUpMode), Fatal> {
    let is_switchover = matches!(kind, Move::Switchover { .. });
    let assessing = Box::pin(switchover::assess(options));
    let assessment = log_if_slow("querying both clusters", assessing).await?;
    let mut mode = CatchUpMode::Exact;
    if is_switchover {
        let waiting = Box::pin(switchover::ready_to_switch(options, &assessment));
        mode = log_if_slow("waiting for the standby to catch up", waiting).await?;
    }
    let forecasting = Box::pin(forecast(
        options,
        &assessment,
        is_switchover.then_some(mode),
    ));
    let (forecast, locked_out) = log_if_slow("checking the effect on clients", forecasting).await?;
    let summary = Summary {
        assessment: &assessment,
        forecast: &forecast,
        locked_out: &locked_out,
        recovery: &options.recovery,
        handover: &options.handover,
        connections: &options.connections(),
        is_switchover,
        is_detailed: args.dry_run || args.verbose,
    };
    summary.print(&mut io::stderr()).map_err(output_error)?;
    if args.dry_run {
        crate::source::files::check_data_dirs(&options.recovery.data_dirs)?;
        if args.json {
            output::print_json(&forecast)?;
        }
        let verdict = match forecast.is_primary_checked || assessment.promotion.is_some() {
            true => "all checks passed, and nothing was changed.",
            false => "nothing was changed. Make sure that the primary is stopped.",
        };
        writeln!(io::stderr(), "Dry run: {verdict}").map_err(output_error)?;
    }
    Ok((assessment, mode))
}

fn check_and_execute(args: &Common, mut options: Clusters, kind: Move) -> Result<Exit, Fatal> {
    let runtime = super::runtime()?;
    runtime.block_on(log_if_slow(
        "querying both clusters",
        options.order_endpoints(),
    ));
    if args.abort {
        let aborting = switchover::abort_promotion(&options, printer(args.verbose));
        runtime.block_on(log_if_slow("aborting", aborting))?;
        return Ok(Exit::Ok);
    }
    let (assessment, mode) = runtime.block_on(preflight(args, &options, kind))?;
    if args.dry_run {
        return Ok(Exit::Ok);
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
    let signal = runtime.block_on(log_if_slow(
        "contacting the standby",
        PromotionSignal::begin(&options),
    ));
    let moving = Box::pin(execute(args, &options, &assessment, (kind, mode)));
    let moved = runtime.block_on(async {
        if options.handover.on_open.is_none() {
            return moving.await;
        }
        // The hook runs in its own process group, which a signal to this command does not reach.
        let stop = super::signals_and_logging::stop_on_signals(std::future::ready(()))?;
        let interrupted = "interrupted, and the --on-open command was killed if it was running; \
                           hint: run this command again";
        let moved = stop.run_until_cancelled(moving).await;
        moved.unwrap_or_else(|| Err(Fatal::new(Exit::Failed, interrupted)))
    });
    runtime.block_on(signal.end());
    moved
}

async fn execute(
    args: &Common,
    options: &Clusters,
    assessment: &Assessment,
    (kind, mode): (Move, CatchUpMode),
) -> Result<Exit, Fatal> {
    let show = printer(args.verbose);
    let report = match kind {
        Move::Failover => Box::pin(switchover::promote(options, assessment, show)).await?,
        Move::Switchover { .. } => {
            Box::pin(switchover::switch(options, assessment, mode, show)).await?
        }
    };
    output::print(&report, args.json, |report, out| {
        report_text::print_headline(report, out)?;
        report_text::print_outcome(report, &options.standby.connection_flags, args.verbose, out)
    })?;
    if let Move::Switchover { hold: Some(time) } = kind {
        Box::pin(hold(options, time)).await?;
    }
    let Some(error) = report.on_open.and_then(|hook| hook.error) else {
        return Ok(Exit::Ok);
    };
    let message = format!(
        "the standby accepts writes, but --on-open {error}; hint: move the clients manually, or \
         run this command again to repeat --on-open"
    );
    Err(Fatal::new(Exit::Failed, message))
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
