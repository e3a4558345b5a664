//! The arguments, prompts and progress output of `etcd-syncer promote`, `switch` and `drill`. The
//! submodules handle `switch --back` and format the reports.

mod back;
mod report_text;

use std::io::{self, Write};
use std::path::PathBuf;
use std::time::Duration;

use self::report_text::{describe, describe_missing, print, print_old_primary};
use super::confirm::confirm;
use super::output::{self, output_error};
use crate::client::log_if_slow;
use crate::command::switchover::drill::DrillOptions;
use crate::command::switchover::step_timings::FinishedStep;
use crate::command::switchover::{
    self, Assessment, CatchUpMode, Caveat, Clusters, Forecast, Handover, PromotionSignal,
    RecoveryOptions,
};
use crate::config::{self, HookArgs, PrimaryArgs, StandbyArgs, StreamName};
use crate::etcd::command_hints::ConnectionFlags;
use crate::etcd::plural::pluralize;
use crate::exit::{Exit, Fatal};
use crate::text::{Escape as _, printable};

/// What both need to know.
#[derive(Debug, clap::Args)]
struct Common {
    #[command(flatten)]
    standby: StandbyArgs,
    #[command(flatten)]
    primary: PrimaryArgs,
    #[command(flatten)]
    stream: StreamName,
    /// Take it back, also one that was interrupted. Not possible once clients can use the standby.
    #[arg(long)]
    abort: bool,
    /// Do not ask.
    #[arg(long)]
    yes: bool,
    /// Say what would be done, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Print the report as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    hook: HookArgs,
}

/// Options of `promote`.
#[derive(Debug, clap::Args)]
pub(super) struct Promote {
    /// Promote though the primary takes writes; what is written there from now on is lost.
    #[arg(long)]
    force: bool,
    /// Data directory of a stopped member of the primary, whose entries the standby gets first;
    /// once for each that you have.
    #[arg(long, value_name = "DIR")]
    data_dir: Vec<PathBuf>,
    /// Promote without the entries that members at --primary-endpoints still have and the standby
    /// lacks.
    #[arg(long)]
    accept_loss: bool,
    /// Remove what is ours from a promoted cluster: our keys and our user. Then `switch --back` is
    /// not possible any more.
    #[arg(long, conflicts_with = "abort")]
    forget: bool,
    /// Freeze the old primary if it accepts writes, now or when it returns. The later part is done
    /// by a running etcd-syncer, whose --primary-user needs role root. Can be added afterwards.
    #[arg(long, conflicts_with_all = ["abort", "forget"])]
    fence_primary: bool,
    #[command(flatten)]
    common: Common,
}

/// Options of `switch`.
#[derive(Debug, clap::Args)]
pub(super) struct Switch {
    /// After a switch-over or a promotion: make the old primary (--standby-endpoints) the standby
    /// of the cluster that took its place (--primary-endpoints), by writing what differs. What only
    /// the old primary has is listed and saved first.
    #[arg(long, conflicts_with_all = ["abort", "hold"])]
    back: bool,
    /// Folder for databases, with --back: the new primary's while this runs, and the old one's if
    /// only that has something.
    #[arg(long, value_name = "DIR", default_value = ".")]
    dir: PathBuf,
    /// Go on for so long to renew the leases that clients had, for those that are moved later than
    /// their leases last.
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
    /// Folder with the programs etcd and etcdutl. [default: those in PATH]
    #[arg(long, value_name = "DIR")]
    etcd_dir: Option<PathBuf>,
    /// Folder for the copy, which needs as much space as the standby's database twice.
    #[arg(long, value_name = "DIR", default_value_os_t = std::env::temp_dir())]
    dir: PathBuf,
    /// Print the report as JSON.
    #[arg(long)]
    json: bool,
}

pub(super) fn drill(args: Drill) -> Result<Exit, Fatal> {
    let options = Clusters {
        force: true,
        ..Clusters::of_standby(args.standby.check()?, args.stream.name)
    };
    let place = DrillOptions {
        etcd_dir: args.etcd_dir,
        dir: args.dir,
    };
    let drilling = log_if_slow("rehearsing", switchover::drill(&options, &place, show));
    let report = super::runtime()?.block_on(async {
        let stop = super::signals_and_logging::stop_on_signals(std::future::ready(()))?;
        let drilled = stop.run_until_cancelled(Box::pin(drilling)).await;
        let interrupted = "interrupted: the copy is gone, and nothing changed";
        drilled.unwrap_or_else(|| Err(Fatal::new(Exit::Failed, interrupted)))
    });
    let report = report.map_err(|fatal| fatal.completed(&options.connections()))?;
    output::print(&report, args.json, |report, out| {
        writeln!(
            out,
            "\nThe rest describes the copy, as a promotion would report it."
        )?;
        print(report, &ConnectionFlags::default(), out)?;
        writeln!(
            out,
            "\nThis was a rehearsal: the copy is gone, and nothing changed."
        )
    })?;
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
        "reading the promotion",
        Box::pin(switchover::check_forget(options)),
    ))?;
    if args.dry_run {
        let what = "our keys below -etcd-syncer-meta-/ and our user would be removed";
        writeln!(io::stderr(), "ready    {what}").map_err(output_error)?;
        return Ok(Exit::Ok);
    }
    if !args.yes {
        let question = "Remove our records there? `etcd-syncer switch --back` needs them, and \
                        so does the guard of the old primary.";
        confirm(question, "nothing was removed")?;
    }
    let forgetting = switchover::forget(options, show);
    runtime.block_on(log_if_slow("removing our records", forgetting))?;
    Ok(Exit::Ok)
}

async fn hold(options: &Clusters, time: Duration) -> Result<(), Fatal> {
    let mut err = io::stderr();
    // Continue even if the terminal is closed.
    let text = humantime::format_duration(time);
    let _gone = writeln!(err, "\nrenewing leases for {text}: move clients now");
    let left = switchover::hold_leases(options, time).await?;
    let _gone = writeln!(err, "left {} to the clients", pluralize(left, "lease"));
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

fn check_and_execute(args: &Common, mut options: Clusters, kind: Move) -> Result<Exit, Fatal> {
    let is_planned = matches!(kind, Move::Switchover { .. });
    let runtime = super::runtime()?;
    runtime.block_on(log_if_slow(
        "asking both clusters",
        options.order_endpoints(),
    ));
    let mut err = io::stderr();
    if args.abort {
        let calling_off = switchover::abort_promotion(&options, show);
        runtime.block_on(log_if_slow("taking it back", calling_off))?;
        return Ok(Exit::Ok);
    }
    let known = runtime.block_on(log_if_slow(
        "asking both clusters",
        switchover::assess(&options),
    ))?;
    describe(&known, &mut err).map_err(output_error)?;
    let mut course = CatchUpMode::Exact;
    if is_planned {
        let following = switchover::ready_to_switch(&options, &known);
        course = runtime.block_on(log_if_slow(
            "waiting until the standby follows closely",
            following,
        ))?;
    }
    let looking = forecast(&options, &known, is_planned.then_some(course));
    let forecast = runtime.block_on(log_if_slow("comparing what clients have seen", looking))?;
    if let Some(hook) = &options.handover.on_open {
        let command = printable(&hook.command);
        writeln!(err, "on-open  {command}").map_err(output_error)?;
    }
    if args.dry_run {
        crate::source::files::check_data_dirs(&options.recovery.data_dirs)?;
        if args.json {
            output::print_json(&forecast)?;
        }
        let verdict = match forecast.is_primary_checked || known.promotion.is_some() {
            true => "nothing was changed, and nothing is in the way",
            false => "nothing was changed. Make sure that the primary is stopped",
        };
        writeln!(err, "ready    {verdict}").map_err(output_error)?;
        return Ok(Exit::Ok);
    }
    if !args.yes {
        confirm("Promote this standby?", "not promoted: nothing was changed")?;
    }
    let presence = runtime.block_on(log_if_slow(
        "contacting the standby",
        PromotionSignal::begin(&options),
    ));
    let moving = Box::pin(execute(args, &options, &known, (kind, course)));
    let moved = runtime.block_on(async {
        if options.handover.on_open.is_none() {
            return moving.await;
        }
        // The hook runs in its own process group, which a signal to this command does not reach.
        let stop = super::signals_and_logging::stop_on_signals(std::future::ready(()))?;
        let interrupted = "interrupted, and --on-open was killed if it ran: run this again";
        let moved = stop.run_until_cancelled(moving).await;
        moved.unwrap_or_else(|| Err(Fatal::new(Exit::Failed, interrupted)))
    });
    runtime.block_on(presence.end());
    moved
}

async fn execute(
    args: &Common,
    options: &Clusters,
    known: &Assessment,
    (kind, course): (Move, CatchUpMode),
) -> Result<Exit, Fatal> {
    let report = match kind {
        Move::Failover => Box::pin(switchover::promote(options, known, show)).await?,
        Move::Switchover { .. } => {
            Box::pin(switchover::switch(options, known, course, show)).await?
        }
    };
    output::print(&report, args.json, |report, out| {
        print(report, &options.standby.connection_flags, out)?;
        print_old_primary(report, out)
    })?;
    if let Move::Switchover { hold: Some(time) } = kind {
        Box::pin(hold(options, time)).await?;
    }
    let Some(error) = report.on_open.and_then(|hook| hook.error) else {
        return Ok(Exit::Ok);
    };
    let message = format!(
        "the standby is open, but --on-open {error}: move the clients by hand, or run this again \
         to repeat the command"
    );
    Err(Fatal::new(Exit::Failed, message))
}

/// Prints the caveats, the missing entries and the impact on clients. `course` is set only for a
/// switchover.
async fn forecast(
    clusters: &Clusters,
    known: &Assessment,
    course: Option<CatchUpMode>,
) -> Result<Forecast, Fatal> {
    let mut err = io::stderr();
    let mut caveats = Box::pin(switchover::caveats(clusters, known, course.is_some())).await?;
    let elevated = Box::pin(switchover::elevated_user(clusters, known)).await?;
    caveats.extend(elevated.map(|user| Caveat {
        subject: "users",
        text: user.warning(),
    }));
    for Caveat { subject, text } in &caveats {
        writeln!(err, "{subject:<8} {text}").map_err(output_error)?;
    }
    let clients = match course {
        _ if known.promotion.is_some() => None,
        Some(course) => {
            let (clients, locked_out) = switchover::switchover_impact(clusters, course).await?;
            for user in locked_out {
                let what = "cannot log in until it gets a new password there";
                writeln!(err, "users    {} {what}", user.in_quotes()).map_err(output_error)?;
            }
            Some(clients)
        }
        None => {
            describe_missing(known, clusters, &mut err).map_err(output_error)?;
            Some(switchover::failover_impact(clusters, known).await?)
        }
    };
    let label = if course.is_some() {
        "clients "
    } else {
        "at worst"
    };
    for line in clients.iter().flat_map(|clients| clients.lines()) {
        writeln!(err, "{label} {line}").map_err(output_error)?;
    }
    Ok(Forecast {
        clients,
        missing_at_least: known.missing().filter(|_| course.is_none()),
        missing_about: known.backlog().filter(|_| course.is_none()),
        caveats,
        is_primary_checked: known.primary.has_response(),
    })
}

/// Prints a finished step. Write errors are ignored, so that a closed terminal does not interrupt a
/// promotion.
fn show(done: &FinishedStep) {
    let _gone = writeln!(io::stderr(), "{:>7.2} s  {}", done.seconds, done.what);
}
