//! The arguments and output of `etcd-syncer history`, which ends with the commands that undo the
//! deletions.

use std::io::{self, Write as _};
use std::time::Duration;

use etcd_syncer_archive::Target;
use etcd_syncer_archive::read::{
    KeyChanges, LOOK_BACK, Observer, Reader, Resumption, Vanished, history,
};
use etcd_syncer_base::command_hints::{ConfigFile, Connections};
use etcd_syncer_base::exit::{Exit, Fatal};
use etcd_syncer_base::text::Message;
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_command::output::{ignore_broken_pipe, print_wrapped};
use etcd_syncer_config::{PrimaryArgs, TlsArgs};
use etcd_syncer_net::client::Role;
use itertools::Itertools as _;

use super::catch_up::{self, Opened};
use super::history_advice::Advice;
use super::history_rows::{dropped_updates, lines, table, write_json};
use super::options::{KeyArgs, ReaderArgs};
use super::progress::with_progress;
use crate::history::{Deletions, Removals, Updates};

/// A longer history is summarised.
const LINES_MAX: usize = 60;

/// Options of `history`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Start at this time or age.
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = Timestamp::parse)]
    since: Timestamp,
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

#[derive(Default)]
struct Listing {
    since: Timestamp,
    as_json: bool,
    revisions: u64,
    /// How many of them a watch has recorded.
    watched: u64,
    /// Stops growing after `LINES_MAX`.
    lines: Vec<String>,
    removals: Removals,
    updates: Updates,
    vanished: Vec<Vanished>,
    dropped_updates: Vec<String>,
}

impl Observer for Listing {
    fn observe(&mut self, changes: &KeyChanges) -> Result<(), Fatal> {
        if !self.as_json {
            self.removals.note(changes);
        }
        if changes.time < self.since {
            return Ok(());
        }
        if self.as_json {
            return ignore_broken_pipe(write_json(changes, &mut io::stdout().lock()));
        }
        self.revisions += 1;
        self.watched += u64::from(changes.timeline.is_watch());
        self.updates.note(changes);
        if self.lines.len() <= LINES_MAX {
            self.lines.extend(lines(changes));
        }
        Ok(())
    }

    fn resume(&mut self, resumption: &Resumption<'_>) {
        self.removals.resume(resumption);
        if resumption.time >= self.since {
            self.vanished.extend(resumption.vanished);
            self.dropped_updates.extend(dropped_updates(resumption));
        }
    }
}

impl Listing {
    fn print(self, reader: &Reader, deletions: &Deletions) -> Result<(), Fatal> {
        let is_summary = self.lines.len() > LINES_MAX;
        let mut lines = self.lines;
        lines.push(String::new());
        if is_summary {
            let unusual = deletions
                .unusual
                .iter()
                .map(|deletion| deletion.activity.clone())
                .collect_vec();
            lines = table("The largest bursts of updates", &self.updates.largest());
            lines.extend(table("Deletions", &unusual));
        }
        lines.extend(table(
            "Deletions that look routine, and get no command",
            &deletions.routine,
        ));
        ignore_broken_pipe(writeln!(io::stdout(), "{}", lines.join("\n")))?;
        for notice in &self.dropped_updates {
            print_wrapped(notice)?;
        }
        let ranges = reader.catalog.ranges();
        let from = ranges
            .iter()
            .map(|range| range.from())
            .min()
            .unwrap_or_default()
            .max(self.since);
        let until = reader
            .catalog
            .ends(&ranges)
            .last()
            .map(|range| range.until)
            .unwrap_or_default();
        let count = pluralize(self.revisions, "revision");
        print_wrapped(&if is_summary {
            format!(
                "Summarised {count} from {from} to {until}. To list each change, select fewer \
                 keys or a shorter time, or pass --json."
            )
        } else {
            format!("Listed {count} from {from} to {until}.")
        })?;
        print_wrapped(&describe_reach(reader, self.since))?;
        if self.watched == 0 {
            return Ok(());
        }
        print_wrapped(&format!(
            "A watch has recorded {} of them. It does not show the writing user.",
            self.watched
        ))
    }
}

fn describe_reach(reader: &Reader, since: Timestamp) -> String {
    let begins = reader.log_begins.unwrap_or_default();
    if begins < since {
        format!("The archive's log reaches back to {begins}. For earlier changes, pass --since.")
    } else if reader
        .catalog
        .long_term
        .iter()
        .any(|base| base.content.time < begins)
    {
        "The archive has no earlier changes, only the states of its long-term bases.".to_owned()
    } else {
        "The archive has no earlier changes.".to_owned()
    }
}

pub fn main(args: &Args, file: Option<ConfigFile>) -> Result<Exit, Fatal> {
    let selection = args.keys.selection()?;
    let primary = args.primary.clone().check(args.tls.min_version)?;
    let runtime = etcd_syncer_command::runtime()?;
    let Opened {
        reader, coverage, ..
    } = runtime.block_on(async {
        let cluster = primary
            .as_ref()
            .map(|primary| primary.cluster(Role::PRIMARY, Duration::ZERO));
        let since = Target::Time(args.since.minus(LOOK_BACK));
        catch_up::open(&args.reader, since, cluster.as_ref()).await
    })?;
    let mut listing = Listing {
        since: args.since,
        as_json: args.reader.json,
        ..Listing::default()
    };
    let scan = history(&reader, &selection, args.since, &mut listing);
    let problems = runtime.block_on(with_progress(&reader, scan))?;
    if !args.reader.json {
        let deletions = Deletions::of(&listing.removals, args.since);
        let vanished = listing.vanished.clone();
        let is_empty = listing.revisions == 0;
        listing.print(&reader, &deletions)?;
        if is_empty && args.keys.prefix.iter().any(|prefix| prefix.contains('*')) {
            print_wrapped(
                "In --prefix, * is an ordinary character. For a wildcard, use --pattern.",
            )?;
        }
        let connections = Connections {
            config: file,
            ..primary
                .map(|primary| primary.primary_connections())
                .unwrap_or_default()
        };
        if selection.is_everything() {
            print_wrapped(
                "With --prefix or --pattern, this command also prints how to undo a deletion.",
            )?
        } else {
            Advice {
                keys: &args.keys,
                args: &args.reader,
                reader: &reader,
                connections,
            }
            .print(&deletions, &vanished)?
        }
    }
    if let Some(doubt) = coverage.doubt() {
        tracing::warn!("WARNING: the latest changes may not be listed, because {doubt}");
    }
    Ok(report_unlisted(&reader, args.since, &problems))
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
