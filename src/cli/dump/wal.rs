//! Implements `etcd-syncer dump wal`: prints a member's raft log or a captured log.

use std::io::Write;
use std::path::{Path, PathBuf};

use etcd_syncer_archive::SnapshotKey;
use etcd_syncer_base::etcd::ids::RaftIndex;
use etcd_syncer_base::etcd::version::Version;
use etcd_syncer_base::etcd::wal::{self, Directory, Wal, WalEnd};
use etcd_syncer_base::text::{Message, ToMessage as _, message};
use etcd_syncer_config::SnapshotKeyArgs;
use etcd_syncer_model::pipeline::entry::Committed;
use etcd_syncer_model::pipeline::resolve::{DigestKey, ResolverSettings, Rules};
use etcd_syncer_source::files::offline::{self, ComparedKeys, OfflineResolver};
use etcd_syncer_source::raft::learner::{Membership, conf_state_to_raft};
use serde_json::{Value, json};

use super::Stop;
use super::items::Database;
use super::wal_entries::{Lines, Listing};

/// Options of `dump wal`.
#[derive(Debug, clap::Args)]
pub(in crate::cli) struct Args {
    /// A member's data directory, its WAL directory, or the directory of `run --capture`.
    #[arg(value_name = "DIR")]
    dir: PathBuf,
    /// Evaluate the effect of each entry as this etcd version (such as 3.5.33) applies it, starting
    /// from the first entry or from --state. A captured log records the version.
    #[arg(long, value_name = "VERSION", value_parser = etcd_syncer_command::arguments::value_parsers::version)]
    etcd_version: Option<Version>,
    /// Evaluate the entries that follow this database: a saved snapshot, a database file, or the
    /// data directory of a stopped member.
    #[arg(long, value_name = "FILE")]
    state: Option<PathBuf>,
    #[command(flatten)]
    listing: Listing,
    #[command(flatten)]
    pub(super) key: SnapshotKeyArgs,
}

pub(super) fn dump(args: &Args, key: &SnapshotKey, out: &mut impl Write) -> Result<(), Stop> {
    let wal = wal::locate(&args.dir).and_then(Wal::open);
    let wal = wal.map_err(|error| {
        if let wal::WalError::NoFiles { .. } = error {
            return Stop::Input(error.to_message().with_id("no-wal"));
        }
        Stop::input(error)
    })?;
    if args.listing.json {
        writeln!(out, "{}", json!({ "wal": Value::from_iter(summary(&wal)) }))?;
    } else {
        for (name, value) in summary(&wal) {
            writeln!(out, "{name:<13} {value}")?;
        }
    }
    let version_at = |index| args.etcd_version.or_else(|| wal.etcd_version_at(index));
    let mut version = version_at(wal.first());
    let effects = match version {
        Some(version) => effects(&wal, args, key, rules(version)?)?,
        None if args.state.is_some() => {
            return Err(Stop::Usage("--state needs --etcd-version".into()));
        }
        None => None,
    };
    let mut lines = Lines::new(out, &args.listing, effects, wal.commit());
    let mut membership = membership(&wal);
    for entry in wal.all_entries() {
        let entry = Committed::from(entry.map_err(Stop::input)?);
        if let Some(current) = version_at(entry.index).filter(|current| Some(*current) != version)
            && let Some(effects) = &mut lines.effects
        {
            effects.set_rules(rules(current)?);
            version = Some(current);
        }
        lines.entry(entry, &mut membership)?;
    }
    lines.finish()?;
    match wal.end() {
        WalEnd::Clean | WalEnd::Torn { .. } => Ok(()),
        WalEnd::Suspect { .. } => Err(Stop::input(format!(
            "{}: cannot read the log after the last entry shown: {}",
            args.dir.display(),
            end(wal.end())
        ))),
    }
}

fn rules(version: Version) -> Result<Rules, Stop> {
    Rules::of(version).map_err(|error| Stop::Usage(error.to_message()))
}

/// The membership before the first entry, as far as the log records it.
fn membership(wal: &Wal<Directory>) -> Membership {
    let mut snapshots = wal.snapshots();
    let start = snapshots.find(|snapshot| snapshot.index.next() == wal.first());
    let group = start.and_then(|start| start.conf_state.as_ref());
    Membership::new([], &group.map(conf_state_to_raft).unwrap_or_default())
}

/// Creates the evaluator of effects, starting from an empty state at the first entry or from
/// `--state`. `None` for a captured log that needs a `--state` and has none.
fn effects(
    wal: &Wal<Directory>,
    args: &Args,
    key: &SnapshotKey,
    rules: Rules,
) -> Result<Option<OfflineResolver>, Stop> {
    let first = wal.first();
    let restored = offline::restored_at(wal).map_err(Stop::input)?;
    if args.state.is_none()
        && let Some(restored) = restored
    {
        let why = message![
            "the member was restored from a snapshot, whose data is not in the log before entry \
             {restored}",
            hint = "pass that snapshot or the member's database with --state"
        ];
        return Err(Stop::Usage(why.with_id("restored-member-needs-state")));
    }
    let mut compared = ComparedKeys::default();
    for entry in wal.all_entries() {
        compared.scan(&Committed::from(entry.map_err(Stop::input)?));
    }
    let digest_key = DigestKey::new(&std::array::from_fn(|_| fastrand::u8(..)));
    let settings = ResolverSettings::new(digest_key, rules);
    let Some(path) = &args.state else {
        if first == RaftIndex(1) {
            return Ok(Some(OfflineResolver::empty(settings, compared)));
        }
        if args.etcd_version.is_none() {
            return Ok(None);
        }
        let why = message![
            "the log starts at entry {first}, so the effects of its entries cannot be evaluated",
            hint = "pass a database that reaches that entry with --state"
        ];
        return Err(Stop::Usage(why));
    };
    let effects = from_database(path, key, settings, compared).map_err(Stop::Input)?;
    let state_index = effects.state().position().index;
    if state_index.next() < first {
        let why = format!(
            "--state {}: the database ends at entry {state_index}, but the log starts at entry \
             {first}",
            path.display()
        );
        return Err(Stop::Usage(why.into()));
    }
    Ok(Some(effects))
}

fn from_database(
    path: &Path,
    key: &SnapshotKey,
    settings: ResolverSettings,
    compared: ComparedKeys,
) -> Result<OfflineResolver, Message> {
    let Database { file, contents, .. } = Database::read(path, key, false)?;
    OfflineResolver::of_database(&file, &contents, settings, compared)
        .map_err(|error| message![format!("{}: ", path.display()), error])
}

/// The fields that describe the whole log, in order.
fn summary(wal: &Wal<Directory>) -> Vec<(&'static str, Value)> {
    let metadata = wal.metadata();
    let state = wal.hard_state();
    let (last, last_term) = wal.last().unwrap_or_default();
    let files: Vec<Value> = wal.files().map(|name| name.to_string().into()).collect();
    let mut summary = vec![
        ("files", files.into()),
        ("cluster", metadata.cluster.to_string().into()),
        ("member", metadata.member.to_string().into()),
        ("term", state.term.0.into()),
        ("vote", state.vote.to_string().into()),
        ("commit", state.commit.0.into()),
        ("first", wal.first().0.into()),
        ("last", last.0.into()),
        ("last_term", last_term.0.into()),
        ("overwritten", wal.overwritten().into()),
        ("undetermined", state.commit.distance_to(last).into()),
    ];
    if let Some(version) = wal.etcd_version_at(last) {
        summary.push(("etcd_version", version.to_string().into()));
    }
    if let Some(start) = wal.start() {
        let snapshot = json!({"index": start.index.0, "term": start.term.0});
        summary.push(("snapshot", snapshot));
    }
    for gap in wal.gaps() {
        summary.push(("missing", json!([gap.first.0, gap.last.0])));
    }
    summary.push(("end", end(wal.end()).into()));
    summary
}

fn end(end: &WalEnd) -> String {
    match end {
        WalEnd::Clean => "clean".to_owned(),
        WalEnd::Torn { file, offset, problem } => {
            format!("interrupted write in {file}, offset {offset}: {problem}")
        }
        WalEnd::Suspect { file, offset, problem, records } => {
            let what = problem
                .as_ref()
                .map_or_else(|| "a length of zero".to_owned(), |problem| problem.to_string());
            let after = if *records { "records follow" } else { "more data follows" };
            format!("{what} in {file}, offset {offset}, and {after}")
        }
    }
}
