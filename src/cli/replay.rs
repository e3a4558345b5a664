//! The arguments and report of `etcd-syncer replay`.

use std::io::{self, Write};
use std::path::PathBuf;
use std::time::Duration;

use etcd_syncer_base::command_hints::Connections;
use etcd_syncer_base::etcd::ids::{ClusterId, RaftIndex, Revision};
use etcd_syncer_base::etcd::version::Version;
use etcd_syncer_base::exit::{Exit, Fatal};
use etcd_syncer_base::text::Message;
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_command::arguments::value_parsers::{cluster, version};
use etcd_syncer_command::console::{logging, output};
use etcd_syncer_command::safety::{CopyPath, Subject, Target};
use etcd_syncer_config::{ClusterConfig, LogFormat, SnapshotKeyArgs, StandbyArgs, StreamArgs};
use etcd_syncer_replica::{FILES_REPLAY_LIMIT, ReplayLimit};
use etcd_syncer_source::files::{self, ReplayFrom, ReplayReport, Tail};
use etcd_syncer_status::Events;
use serde_json::json;

/// How long a replay may take to finish its write after a signal. It is safe to end at any moment.
const STOPS_WITHIN: Duration = Duration::from_secs(3);

/// Options of `replay`.
#[derive(Debug, clap::Args)]
#[command(group(clap::ArgGroup::new("from").required(true).args(["data_dir", "snapshot"])))]
#[command(override_usage = "etcd-syncer replay [OPTIONS] --data-dir DIR|--snapshot FILE")]
pub(super) struct Args {
    /// Data directory of a stopped member of the primary, or a log from `run --capture`.
    /// Repeat the option for each available directory. The directories of a majority of the voters
    /// contain every committed entry.
    #[arg(long, value_name = "DIR")]
    data_dir: Vec<PathBuf>,
    /// Snapshot written by `etcdctl snapshot save`.
    #[arg(long, value_name = "FILE")]
    snapshot: Option<PathBuf>,
    #[command(flatten)]
    key: SnapshotKeyArgs,
    /// Log that continues the snapshot: a stopped member's data directory, its WAL directory, or a
    /// directory written by `run --capture`.
    #[arg(long, value_name = "DIR", requires = "snapshot")]
    wal: Option<PathBuf>,
    #[command(flatten)]
    standby: StandbyArgs,
    #[command(flatten)]
    stream: StreamArgs,
    /// The etcd version that the primary ran, such as 3.5.33. By default, the latest known patch
    /// version of the minor version recorded in the files.
    #[arg(long, value_name = "VERSION", value_parser = version)]
    primary_version: Option<Version>,
    /// The primary's cluster ID in hexadecimal. Needed only if a snapshot without a log is
    /// replayed into a standby that follows the primary, or is going to.
    #[arg(long, value_name = "ID", value_parser = cluster)]
    primary_cluster_id: Option<ClusterId>,
    /// Also apply entries that are not known to have been committed.
    #[arg(long)]
    include_undetermined: bool,
    /// Index of the last entry to apply.
    #[arg(long, value_name = "INDEX")]
    until_index: Option<u64>,
    /// Last revision of the primary to apply, for point-in-time recovery. To undo a mistake, pass
    /// the revision before it.
    #[arg(long, value_name = "REVISION")]
    until_revision: Option<i64>,
    /// At the end, write the metadata of the primary's keys and leases (no values) to this file.
    #[arg(long, value_name = "FILE", conflicts_with = "until_revision")]
    dump_state: Option<PathBuf>,
    /// Print the report as JSON.
    #[arg(long)]
    json: bool,
}

/// The log must start before the sites' roles are read, which would start a minimal one.
pub(super) fn start_log() {
    let commit = super::version::commit();
    logging::start_log(LogFormat::Text, tracing::Level::INFO, Events::default(), commit);
}

pub(super) fn main(args: Args, connections: &mut Connections) -> Result<Exit, Fatal> {
    let from = match args.snapshot {
        Some(file) => ReplayFrom::Snapshot { file, key: args.key.read(), wal: args.wal },
        None => ReplayFrom::DataDirs(args.data_dir),
    };
    let standby = args.standby.check()?;
    let mut replica = args.stream.check(Some(&standby))?;
    if replica.exact_replay_max == ReplayLimit::Auto {
        replica.exact_replay_max = FILES_REPLAY_LIMIT;
    }
    *connections = standby.connections(None, &replica.stream);
    let options = files::ReplayOptions {
        from,
        primary_version: args.primary_version,
        primary_cluster: args.primary_cluster_id,
        include_undetermined: args.include_undetermined,
        until_index: args.until_index.map(RaftIndex),
        until_revision: args.until_revision.map(Revision),
        replica,
        dump_state: args.dump_state,
    };
    let runtime = etcd_syncer_command::runtime()?;
    let report = runtime.block_on(replay_until_stopped(standby, options));
    // A thread may still be reading a file.
    runtime.shutdown_timeout(Duration::ZERO);
    let report = report?;
    // Converting to a `Value` prints the fields in alphabetical order.
    output::print(&json!(report), args.json, |_, out| print(&report, out))?;
    Ok(Exit::Ok)
}

/// A read of a file cannot be cancelled, so the replay runs in a task that can be left behind.
async fn replay_until_stopped(
    standby: ClusterConfig,
    options: files::ReplayOptions,
) -> Result<ReplayReport, Fatal> {
    let stop = etcd_syncer_command::console::unix_signals::stop_on_signals(std::future::ready(()))?;
    let subject = Subject::offline(CopyPath::Replay, Target::Standby(&standby), &options.replica);
    stop.run_until_cancelled(subject.require()).await.ok_or_else(files::stopped)??;
    let replay = tokio::spawn({
        let stop = stop.clone();
        async move {
            let mut warn = |warning: Message| tracing::warn!(event = warning.id(), "{warning}");
            files::run(standby.open(), options, stop, &mut warn).await
        }
    });
    let overdue = async {
        stop.cancelled().await;
        tokio::time::sleep(STOPS_WITHIN).await;
    };
    tokio::select! {
        report = replay => report.map_err(|_| Fatal::panicked())?,
        () = overdue => Err(files::stopped()),
    }
}

fn print(report: &ReplayReport, out: &mut impl Write) -> io::Result<()> {
    let mut line = |name: &str, text: String| writeln!(out, "{name:<13} {text}");
    line("stream", report.stream.clone())?;
    if report.primary != ClusterId::UNKNOWN {
        line("primary", report.primary.to_string())?;
    }
    line("from", format!("index {}", report.from))?;
    if let Some(index) = report.installed {
        line("installed", format!("the database at index {index}"))?;
    }
    let to = report.to;
    let term = report.term;
    let revision = report.revision;
    line("to", format!("index {to}, term {term}, revision {revision}"))?;
    for (kind, tally) in &report.tallies {
        let with = tally.with_effect;
        let without = tally.without_effect;
        line("entries", format!("{kind}: {with} with effect, {without} without"))?;
    }
    for index in &report.disagreements {
        line(
            "disagreement",
            format!("members of the primary may have applied entry {index} differently"),
        )?;
    }
    line("batches", report.batches.to_string())?;
    line("seconds", format!("{:.3}", report.seconds))?;
    if let Some(why) = &report.stopped_by {
        line("stopped by", why.clone())?;
    }
    if report.undetermined.is_empty() {
        return line("undetermined", "0".to_owned());
    }
    for tail in &report.undetermined {
        print_tail(tail, out)?;
    }
    Ok(())
}

fn print_tail(tail: &Tail, out: &mut impl Write) -> io::Result<()> {
    let done = if tail.is_applied { "applied as requested" } else { "not applied" };
    let count = pluralize(tail.count, "entry");
    let member = tail.member;
    writeln!(out, "undetermined  {count} in the log of member {member}, {done}:")?;
    for entry in &tail.listed {
        let keys = entry.keys.join(", ");
        let index = entry.index;
        let term = entry.term;
        let kind = entry.kind;
        writeln!(out, "  index {index} term {term} {kind} {keys}")?;
    }
    let listed = u64::try_from(tail.listed.len()).unwrap_or(u64::MAX);
    match tail.count.saturating_sub(listed) {
        0 => Ok(()),
        more => writeln!(out, "  and {more} more, which `etcd-syncer dump wal` shows"),
    }
}

#[cfg(test)]
mod tests {
    use std::ops::RangeInclusive;

    use etcd_syncer_base::etcd::ids::{MemberId, Term};
    use etcd_syncer_harness::report_wording::{Cases, changed, printed};
    use etcd_syncer_model::pipeline::Tally;
    use etcd_syncer_source::files::TailEntry;

    use super::*;

    fn report() -> ReplayReport {
        let tally = Tally { with_effect: 5, without_effect: 1 };
        ReplayReport {
            stream: "default".to_owned(),
            primary: ClusterId(0xa),
            from: RaftIndex(4),
            installed: None,
            to: RaftIndex(10),
            term: Term(2),
            revision: Revision(7),
            tallies: [("put", tally)].into(),
            batches: 2,
            disagreements: Vec::new(),
            undetermined: Vec::new(),
            stopped_by: None,
            seconds: 0.25,
        }
    }

    fn tail(is_applied: bool, indexes: RangeInclusive<u64>) -> Tail {
        let entry = |index| TailEntry {
            index: RaftIndex(index),
            term: Term(2),
            kind: "put",
            keys: vec![format!("\"k{index}\"")],
        };
        Tail {
            member: MemberId(0xc),
            is_applied,
            count: indexes.clone().count() as u64,
            listed: indexes.take(2).map(entry).collect(),
        }
    }

    #[test]
    fn report_of_a_replay() {
        let mut cases = Cases::default();
        let mut case = |heading, change: fn(&mut ReplayReport)| {
            let report = changed(report(), change);
            cases.add(heading, &printed(|out| print(&report, out)));
        };
        case("every entry is known to be committed", |_| ());
        case("a database first; entry 9 depends on the member", |report| {
            report.from = RaftIndex(0);
            report.installed = Some(RaftIndex(4));
            report.disagreements = vec![RaftIndex(9)];
        });
        case("entries 11 to 15 are undetermined, and skipped", |report| {
            report.undetermined = vec![tail(false, 11..=15)];
        });
        case("--include-undetermined applies entries 9 and 10", |report| {
            report.undetermined = vec![tail(true, 9..=10)];
        });
        case("--until-revision applies entry 10, but skips 11", |report| {
            report.stopped_by = Some("the reason".to_owned());
            report.undetermined = vec![tail(true, 10..=10), tail(false, 11..=11)];
        });
        cases.assert("replay");
    }
}
