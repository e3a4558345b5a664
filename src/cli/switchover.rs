//! `etcd-syncer promote` and `etcd-syncer switch`.

mod back;

use std::io::{self, Write};
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use super::ask::is_confirmed;
use super::report::{self, unwritten};
use crate::client::aloud;
use crate::config::{self, PrimaryArgs, StandbyArgs, StreamName};
use crate::etcd::plural::counted;
use crate::exit::{Exit, Fatal};
use crate::switchover::drill::Place;
use crate::switchover::steps::Done;
use crate::switchover::{self, Answer, Clusters, Course, Known, Remains, Report};

/// What both need to know.
#[derive(Clone, Debug, clap::Args)]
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
}

/// Options of `promote`.
#[derive(Debug, clap::Args)]
pub(super) struct Promote {
    #[command(flatten)]
    common: Common,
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
}

/// Options of `switch`.
#[derive(Debug, clap::Args)]
pub(super) struct Switch {
    #[command(flatten)]
    common: Common,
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
    let standby = args.standby.check();
    let options = Clusters {
        standby: standby.map_err(|error| Fatal::new(Exit::Usage, error))?,
        stream: args.stream.name,
        primary: None,
        remains: Remains::default(),
        force: true,
    };
    let place = Place {
        programs: args.etcd_dir,
        folder: args.dir,
    };
    let mut err = io::stderr();
    let drilling = switchover::drill(&options, &place, |done| show(done, &mut err));
    let drilling = aloud("rehearsing", drilling);
    let report = super::runtime()?.block_on(async {
        let stop = super::process::stop_on_signals(std::future::ready(()))?;
        let drilled = stop.run_until_cancelled(Box::pin(drilling)).await;
        let interrupted = "interrupted: the copy is gone, and nothing changed";
        drilled.unwrap_or_else(|| Err(Fatal::new(Exit::Failed, interrupted)))
    })?;
    report::print(&report, args.json, |report, out| {
        print(report, out)?;
        writeln!(
            out,
            "\nThis was a rehearsal: the copy is gone, and nothing changed."
        )
    })?;
    Ok(Exit::Ok)
}

pub(super) fn promote(args: Promote) -> Result<Exit, Fatal> {
    if args.forget {
        return forget(args.common);
    }
    let remains = Remains {
        data_dirs: args.data_dir,
        accepts_loss: args.accept_loss,
    };
    run(args.common, remains, args.force, false)
}

pub(super) fn switch(args: Switch) -> Result<Exit, Fatal> {
    if args.back {
        return back::main(args.common, args.dir);
    }
    let is_done = !(args.common.dry_run || args.common.abort);
    let holding = args.hold.filter(|_| is_done);
    let holding = holding.map(|time| (time, args.common.clone()));
    let exit = run(args.common, Remains::default(), true, true)?;
    if let Some((time, common)) = holding {
        hold(common, time)?;
    }
    Ok(exit)
}

fn options(args: Common, remains: Remains, force: bool) -> Result<Clusters, Fatal> {
    let min_version = args.standby.min_version();
    Ok(Clusters {
        standby: args.standby.check()?,
        stream: args.stream.name,
        primary: args.primary.check(min_version)?,
        remains,
        force,
    })
}

fn forget(args: Common) -> Result<Exit, Fatal> {
    let (is_dry, is_agreed) = (args.dry_run, args.yes);
    let options = options(args, Remains::default(), false)?;
    let mut err = io::stderr();
    if is_dry {
        let what = "our keys below -etcd-syncer-meta-/ and our user would be removed";
        writeln!(err, "ready    {what}").map_err(unwritten)?;
        return Ok(Exit::Ok);
    }
    let question = "Remove our records there? `etcd-syncer switch --back` needs them.";
    if !is_agreed && !is_confirmed(question)? {
        return Err(Fatal::new(Exit::Failed, "nothing was removed"));
    }
    let forgetting = switchover::forget(&options, |done| show(done, &mut err));
    super::runtime()?.block_on(aloud("removing our records", forgetting))?;
    Ok(Exit::Ok)
}

fn hold(args: Common, time: Duration) -> Result<(), Fatal> {
    let options = options(args, Remains::default(), false)?;
    let mut err = io::stderr();
    // The terminal may be gone; the work goes on.
    let text = humantime::format_duration(time);
    let _gone = writeln!(err, "\nrenewing leases for {text}: move clients now");
    let left = super::runtime()?.block_on(switchover::hold_leases(&options, time))?;
    let _gone = writeln!(err, "left {} to the clients", counted(left, "lease"));
    Ok(())
}

fn run(args: Common, remains: Remains, force: bool, is_planned: bool) -> Result<Exit, Fatal> {
    let mut options = options(args.clone(), remains, force)?;
    let runtime = super::runtime()?;
    runtime.block_on(aloud("asking both clusters", options.find_members()));
    let mut err = io::stderr();
    if args.abort {
        let calling_off = switchover::call_off(&options, |done| show(done, &mut err));
        runtime.block_on(aloud("taking it back", calling_off))?;
        return Ok(Exit::Ok);
    }
    let known = runtime.block_on(aloud("asking both clusters", switchover::look(&options)))?;
    let mut course = Course::Exact;
    if is_planned {
        let following = switchover::ready_to_switch(&options, &known);
        course = runtime.block_on(aloud(
            "waiting until the standby follows closely",
            following,
        ))?;
    }
    describe(&known, &mut err).map_err(unwritten)?;
    if is_planned && known.promotion.is_none() {
        let comparing = aloud(
            "comparing what clients have seen",
            switchover::clients(&options, course),
        );
        let (clients, locked_out) = runtime.block_on(comparing)?;
        for line in clients.lines() {
            writeln!(err, "clients  {line}").map_err(unwritten)?;
        }
        for user in locked_out {
            let what = "cannot log in until it gets a new password there";
            writeln!(err, "users    {user:?} {what}").map_err(unwritten)?;
        }
    }
    if !is_planned {
        let described = describe_missing(&known, &options.remains, &mut err);
        described.map_err(unwritten)?;
    }
    if args.dry_run {
        let verdict = "nothing was changed, and nothing is in the way";
        writeln!(err, "ready    {verdict}").map_err(unwritten)?;
        return Ok(Exit::Ok);
    }
    if !args.yes && !is_confirmed("Promote this standby?")? {
        let message = "not promoted: nothing was changed";
        return Err(Fatal::new(Exit::Failed, message));
    }
    let shown = |done: &Done| show(done, &mut err);
    let report = if is_planned {
        runtime.block_on(switchover::switch(&options, &known, course, shown))?
    } else {
        runtime.block_on(switchover::promote(&options, &known, shown))?
    };
    report::print(&report, args.json, print)?;
    Ok(Exit::Ok)
}

/// The terminal may be gone; the work goes on.
fn show(done: &Done, out: &mut impl Write) {
    let _gone = writeln!(out, "{:>7.2} s  {}", done.seconds, done.what);
}

fn describe(known: &Known, out: &mut impl Write) -> io::Result<()> {
    let checkpoint = &known.checkpoint;
    // That of a watch cannot be compared with the members'.
    let index = match checkpoint.is_watched() {
        true => String::new(),
        false => format!("index {}, ", checkpoint.index),
    };
    writeln!(
        out,
        "standby  cluster {}, holds primary {} up to {index}revision {}, written {}",
        known.cluster,
        checkpoint.primary,
        checkpoint.revision,
        ago(checkpoint.time)
    )?;
    if let Some((promotion, _)) = &known.promotion {
        let done = if promotion.is_open() {
            "it is open for clients"
        } else {
            "it is not finished"
        };
        writeln!(
            out,
            "         its promotion began {}, and {done}",
            ago(promotion.time)
        )?;
    }
    for (endpoint, answer) in &known.primary.members {
        match answer {
            Ok(answer) => {
                let quorum = match (answer.has_quorum, answer.is_frozen()) {
                    (_, true) => "frozen: takes no writes",
                    (true, false) => "takes writes",
                    (false, false) => "no quorum",
                };
                let said = match &answer.status {
                    Some(status) => {
                        format!("index {}, revision {}", status.index, status.revision)
                    }
                    None => {
                        "does not let us in (--primary-user, --primary-password-file)".to_owned()
                    }
                };
                writeln!(out, "primary  {endpoint}: {said}, {quorum}")?;
            }
            Err(why) => writeln!(out, "primary  {endpoint}: {why}")?,
        }
    }
    Ok(())
}

/// What the standby lacks, and what becomes of it.
fn describe_missing(known: &Known, remains: &Remains, out: &mut impl Write) -> io::Result<()> {
    if known.promotion.is_some() || known.checkpoint.frozen.is_some() {
        return Ok(());
    }
    if !remains.data_dirs.is_empty() {
        writeln!(
            out,
            "disks    what the standby lacks of them is brought over first"
        )?;
    }
    if known.checkpoint.is_watched() {
        writeln!(
            out,
            "users    as of the watch's last poll, unless a member gives a snapshot. If the watch \
             lacked role root, THE STANDBY OPENS WITHOUT THE PRIMARY'S USERS AND AUTH"
        )?;
    }
    if let Some(backlog) = known.backlog() {
        writeln!(
            out,
            "backlog  the syncer had about {backlog} more entries. If it still runs, it writes them first"
        )?;
    }
    let keeps_out = |answer: &Answer| answer.status.is_none();
    let mut answers = known.primary.members.iter().map(|(_, answer)| answer);
    match known.missing() {
        Some(0) if known.checkpoint.is_watched() => {
            writeln!(out, "missing  no revision that a surviving member knows of")
        }
        Some(0) => writeln!(out, "missing  nothing that a surviving member knows of"),
        Some(missing) if remains.accepts_loss || known.primary.takes_writes() => writeln!(
            out,
            "missing  at least {} that a surviving member has WILL BE LOST",
            counted(missing, "entry")
        ),
        Some(missing) => {
            let missing = counted(missing, "entry");
            let database = known.primary.furthest();
            let bytes = database.map_or(0, |(_, status)| status.database_bytes);
            writeln!(
                out,
                "missing  at least {missing} that a surviving member has: brought over \
                 first, with its database of {bytes} bytes (or go without: --accept-loss)"
            )
        }
        None if answers.any(|answer| answer.as_ref().is_ok_and(keeps_out)) => writeln!(
            out,
            "missing  unknown: without a quorum no member takes a password. Log in by certificate \
             (--primary-cert), or name disks of stopped members (--data-dir)"
        ),
        None => writeln!(
            out,
            "missing  unknown: no member of the primary was asked, or none answered"
        ),
    }
}

/// How long ago a time in seconds since 1970 was.
fn ago(time: u64) -> String {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    let now = now.map_or(0, |now| now.as_secs());
    if time == 0 {
        return "at an unknown time".to_owned();
    }
    let age = Duration::from_secs(now.saturating_sub(time));
    format!("{} ago", humantime::format_duration(age))
}

fn print(report: &Report, out: &mut impl Write) -> io::Result<()> {
    writeln!(
        out,
        "\nCluster {} is open for clients. It holds primary {} up to index {}, revision {}.",
        report.standby, report.primary, report.index, report.revision
    )?;
    writeln!(
        out,
        "Running syncers of stream {:?} end by themselves now.",
        report.stream
    )?;
    if let Some(missing) = report.missing_at_least.filter(|missing| *missing > 0) {
        writeln!(
            out,
            "It lacks at least {} that a member of the primary has.",
            counted(missing, "entry")
        )?;
    }
    if let Some(lost) = report.lost_backlog {
        writeln!(
            out,
            "It lacks about {lost} entries that the syncer had received and not written."
        )?;
    }
    if report.leases.missing > 0 {
        writeln!(
            out,
            "It lacks {} whose lease ran out.",
            counted(report.leases.missing, "key")
        )?;
    }
    if let Some(seconds) = report.seconds_without_writes {
        writeln!(
            out,
            "Clients could not write for {seconds:.2} s. The old primary stays frozen, and still answers \
             reads, with old values from now on: stop its members, or move all clients at once."
        )?;
    }
    if report.is_open_to_anybody {
        writeln!(
            out,
            "WARNING: ANYBODY CAN WRITE. The primary had auth enabled, and this cluster has no password \
             of root: `etcdctl user passwd root`, then `etcdctl auth enable`"
        )?;
    }
    let locked_out = report.users_without_password.iter();
    for user in locked_out.filter(|user| Some(*user) != report.user.as_ref()) {
        writeln!(
            out,
            "user {user:?} needs a new password: `etcdctl user passwd {user}`"
        )?;
    }
    for alarm in &report.alarms {
        writeln!(
            out,
            "ALARM {alarm}: free space if it is about that, else replace that member; then `etcdctl \
             alarm disarm`"
        )?;
    }
    if let Some(user) = &report.user {
        writeln!(
            out,
            "our user of this cluster is {user:?} now, with the same password"
        )?;
    }
    writeln!(out, "\nWhat clients must do:")?;
    for line in report.clients.lines() {
        writeln!(out, "- {line}")?;
    }
    if let Some(revision) = report.told_up_to {
        writeln!(
            out,
            "- if the primary got beyond revision {revision}, as it can while no syncer runs, RESTART \
             EVERY CLIENT: a watch from there is not told, and misses events"
        )?;
    }
    Ok(())
}
