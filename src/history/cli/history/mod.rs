//! The arguments and output of `etcd-syncer history`, which ends with the commands that undo the
//! deletions.

mod advice;
mod listing;
mod rows;
mod snapshot_advice;
mod source;

use std::time::Duration;

use etcd_syncer_archive::Target;
use etcd_syncer_archive::read::{LOOK_BACK, Reader, Selection, history};
use etcd_syncer_base::command_hints::{ConfigFile, Connections};
use etcd_syncer_base::exit::{Cause, Exit, Fatal, fatal};
use etcd_syncer_base::text::Message;
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_command::console::output::print_wrapped;
use etcd_syncer_config::{ClusterConfig, PrimaryArgs, TlsArgs};
use etcd_syncer_net::client::Role;

use self::advice::Advice;
use self::listing::{Format, Listing};
use self::source::HistorySource;
use super::catch_up::{self, Opened};
use super::options::{KeyArgs, ReaderArgs, SnapshotArgs};
use super::progress::{while_reading_snapshot, with_progress};
use crate::SnapshotSource;
use crate::summary::Deletions;

/// Options of `history`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Start at this time or age.
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = Timestamp::parse)]
    #[arg(conflicts_with = "snapshot")]
    since: Timestamp,
    /// End at this time or age.
    #[arg(long, value_name = "TIME", value_parser = Timestamp::parse, conflicts_with = "snapshot")]
    #[arg(alias = "until-time")]
    until: Option<Timestamp>,
    /// Print the values: as a diff below each change, and as base64 in JSON.
    #[arg(long)]
    show_values: bool,
    #[command(flatten)]
    file: SnapshotArgs,
    #[command(flatten)]
    keys: KeyArgs,
    #[command(flatten)]
    reader: ReaderArgs,
    // For the printed commands, and to tell whether the archive is behind.
    #[command(flatten)]
    primary: PrimaryArgs,
    #[command(flatten)]
    tls: TlsArgs,
}

pub fn main(args: &Args, file: Option<ConfigFile>) -> Result<Exit, Fatal> {
    let selection = args.keys.selection()?;
    if args.until.is_some_and(|until| until < args.since) {
        return Err(fatal![
            Cause::Usage,
            format!("--until is before the start of the listing, {}", args.since),
            hint = "pass an earlier --since"
        ]);
    }
    args.file.require_source(&args.reader)?;
    let primary = args.primary.clone().check(args.tls.min_version)?;
    let connections = Connections {
        config: file,
        ..primary.as_ref().map(ClusterConfig::primary_connections).unwrap_or_default()
    };
    let command = History { args, selection, connections };
    match args.file.source(&args.reader) {
        Some(snapshot) => command.of_snapshot(&snapshot),
        None => command.of_archive(primary.as_ref()),
    }
}

struct History<'a> {
    args: &'a Args,
    selection: Selection,
    connections: Connections,
}

impl History<'_> {
    fn format(&self) -> Format {
        Format { as_json: self.args.reader.json, shows_values: self.args.show_values }
    }

    fn of_snapshot(self, file: &SnapshotSource) -> Result<Exit, Fatal> {
        let mut listing = Listing::new(Timestamp::default(), None, self.format());
        let read = while_reading_snapshot(|| {
            let snapshot = file.open()?;
            let states = snapshot.states();
            snapshot.history(&self.selection, &mut listing).map(|()| states)
        });
        let states = etcd_syncer_command::runtime()?.block_on(read)?;
        self.print(listing, HistorySource::Snapshot { file, states })?;
        Ok(Exit::Ok)
    }

    fn of_archive(self, primary: Option<&ClusterConfig>) -> Result<Exit, Fatal> {
        let args = self.args;
        let runtime = etcd_syncer_command::runtime()?;
        let Opened { reader, coverage, .. } = runtime.block_on(async {
            let cluster = primary.map(|primary| primary.cluster(Role::PRIMARY, Duration::ZERO));
            let since = Target::Time(args.since.minus(LOOK_BACK));
            catch_up::open(&args.reader, since, cluster.as_ref()).await
        })?;
        let mut listing = Listing::new(args.since, args.until, self.format());
        let scan = history(&reader, &self.selection, args.since, &mut listing);
        let problems = runtime.block_on(with_progress(&reader, scan))?;
        let is_behind = coverage.doubt().is_some();
        // An empty listing would say that nothing has changed.
        if problems.is_empty() || !listing.is_empty() {
            self.print(listing, HistorySource::Archive { reader: &reader, is_behind })?;
        }
        if let Some(doubt) = coverage.doubt() {
            tracing::warn!("WARNING: the latest changes may not be listed, because {doubt}");
        }
        Ok(report_unlisted(&reader, args.since, &problems))
    }

    /// The rows of JSON have been printed already.
    fn print(self, mut listing: Listing, source: HistorySource<'_>) -> Result<(), Fatal> {
        let Self { args, selection, connections } = self;
        if args.reader.json {
            return Ok(());
        }
        let deletions = match source {
            HistorySource::Archive { .. } => listing.deletions(),
            HistorySource::Snapshot { .. } => Deletions::default(),
        };
        let is_empty = listing.is_empty();
        listing.print(source, &deletions)?;
        if is_empty && args.keys.prefix.iter().any(|prefix| prefix.contains('*')) {
            print_wrapped(
                "In --prefix, * is an ordinary character. For a wildcard, use --pattern.",
            )?;
        }
        if selection.is_everything() {
            return print_wrapped(
                "With --prefix, --pattern or --namespace, this command also prints how to undo a \
                 deletion.",
            );
        }
        let advice =
            Advice { keys: &args.keys, args: &args.reader, source, connections: &connections };
        let undo = advice.undo_command("changes", "FIRST-LAST", None);
        print_wrapped(&format!("To undo bad writes or any other revisions: `{undo}`"))?;
        match source {
            HistorySource::Archive { .. } => advice.print(&deletions, &listing),
            HistorySource::Snapshot { states, .. } => {
                snapshot_advice::print(&advice, &listing.removals, states.last)
            }
        }
    }
}

fn report_unlisted(reader: &Reader, since: Timestamp, problems: &[Message]) -> Exit {
    for gap in reader.catalog.gaps().iter().filter(|gap| gap.until > since) {
        tracing::warn!(
            "changes from {} to {} are not listed: the archive has a gap",
            gap.from,
            gap.until
        );
    }
    for problem in problems {
        tracing::error!("changes up to the next base are not listed: {problem}");
    }
    problems.first().map_or(Exit::Ok, |_| Exit::Negative)
}
