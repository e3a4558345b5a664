//! The arguments and output of `etcd-syncer history`, which ends with the commands that undo the
//! deletions.

use std::io::{self, Write as _};
use std::time::Duration;

use itertools::Itertools as _;

use super::catch_up::{self, Opened};
use super::history_rows::{lines, most_important, table, write_json};
use super::options::{KeyArgs, ReaderArgs};
use super::progress::with_progress;
use crate::archive::read::{KeyChanges, KeyVersions, Observer, Reader, history};
use crate::archive::{Timeline, Timestamp};
use crate::cli::output::{ignore_broken_pipe, print_wrapped};
use crate::client::Role;
use crate::command::archive::history::{Deletion, Deletions, Removals, Updates};
use crate::config::{PrimaryArgs, TlsArgs};
use crate::etcd::command_hints::{ConfigFile, Connections};
use crate::etcd::plural::pluralize;
use crate::exit::{Exit, Fatal};
use crate::text::{Command, Escape as _, Message};

/// A longer history is summarised.
const LINES_MAX: usize = 60;
const COMMANDS_MAX: usize = 8;

/// Options of `history`.
#[derive(Debug, clap::Args)]
pub(in crate::cli) struct Args {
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
    /// Stops growing after `LINES_MAX`.
    lines: Vec<String>,
    removals: Removals,
    updates: Updates,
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
        self.updates.note(changes);
        if self.lines.len() <= LINES_MAX {
            self.lines.extend(lines(changes));
        }
        Ok(())
    }

    fn resume(&mut self, keys: &KeyVersions, time: Timestamp) {
        self.removals.resume(keys, time);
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
                .map(|it| it.activity.clone())
                .collect_vec();
            lines = table("The largest bursts of updates", &self.updates.largest());
            lines.extend(table("Deletions", &unusual));
        }
        lines.extend(table(
            "Deletions that look routine, and get no command",
            &deletions.routine,
        ));
        ignore_broken_pipe(writeln!(io::stdout(), "{}", lines.join("\n")))?;
        let ranges = reader.catalog.ranges();
        let from = ranges
            .iter()
            .map(|range| range.from())
            .min()
            .unwrap_or_default()
            .max(self.since);
        let until = ranges.last().map(|range| range.until).unwrap_or_default();
        let count = pluralize(self.revisions, "revision");
        print_wrapped(&match is_summary {
            true => format!(
                "Summarised {count} from {from} to {until}. To list each change, select fewer \
                 keys or a shorter time, or pass --json."
            ),
            false => format!("Listed {count} from {from} to {until}."),
        })
    }
}

pub(in crate::cli) fn main(args: &Args, file: Option<ConfigFile>) -> Result<Exit, Fatal> {
    let selection = args.keys.selection()?;
    let primary = args.primary.clone().check(args.tls.min_version)?;
    let runtime = crate::cli::runtime()?;
    let Opened { reader, doubt } = runtime.block_on(async {
        let cluster = primary
            .as_ref()
            .map(|it| it.cluster(Role::PRIMARY, Duration::ZERO));
        Box::pin(catch_up::open(&args.reader, cluster.as_ref())).await
    })?;
    let mut listing = Listing {
        since: args.since,
        as_json: args.reader.json,
        ..Listing::default()
    };
    let reading = Box::pin(history(&reader, &selection, args.since, &mut listing));
    let problems = runtime.block_on(with_progress(&reader, reading))?;
    if !args.reader.json {
        let deletions = Deletions::of(&listing.removals, args.since);
        listing.print(&reader, &deletions)?;
        let connections = Connections {
            config: file,
            ..primary
                .map(|it| it.primary_connections())
                .unwrap_or_default()
        };
        match selection.is_everything() {
            true => print_wrapped(
                "With --prefix or --pattern, this command also prints how to undo a deletion.",
            )?,
            false => Advice {
                args,
                reader: &reader,
                connections,
            }
            .print(&deletions)?,
        }
    }
    if let Some(doubt) = doubt {
        tracing::warn!("WARNING: the latest changes may not be listed, because {doubt}");
    }
    Ok(report_unlisted(&reader, args.since, &problems))
}

fn report_unlisted(reader: &Reader, since: Timestamp, problems: &[Message]) -> Exit {
    for gap in reader.catalog.gaps().iter().filter(|it| it.until > since) {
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

struct Advice<'a> {
    args: &'a Args,
    reader: &'a Reader,
    connections: Connections,
}

impl Advice<'_> {
    fn print(&self, deletions: &Deletions) -> Result<(), Fatal> {
        if let Some(newest) = self.reader.catalog.ranges().last() {
            let undo = self.undo_command("changes", "FIRST-LAST", newest.timeline());
            print_wrapped(&format!(
                "To undo bad writes or any other revisions: `{undo}`"
            ))?;
        }
        if deletions.marked_earlier > 0 {
            print_wrapped(&format!(
                "\nThe deletion of {} began earlier, or during a gap. Try an earlier --since.",
                pluralize(deletions.marked_earlier, "key")
            ))?;
        }
        // The last deletion is always shown, so that no earlier one passes for it.
        let Some((last, earlier)) = deletions.unusual.split_last() else {
            return Ok(());
        };
        let open = earlier
            .iter()
            .filter(|deletion| deletion.activity.missing + deletion.replaced > 0);
        let open = open.chain([last]).collect_vec();
        let shown = most_important(&open, COMMANDS_MAX, |deletion| deletion.activity.missing);
        if open.len() > 1 {
            print_wrapped(&format!(
                "\nThere are {} separate deletions. Undo each one that belongs to the accident, \
                 the oldest first, or pass one range that covers them.",
                open.len()
            ))?;
        }
        let omitted = open
            .iter()
            .filter(|deletion| !shown.contains(deletion))
            .collect_vec();
        if let Some((first, last)) = omitted.first().zip(omitted.last()) {
            let missing: usize = omitted
                .iter()
                .map(|deletion| deletion.activity.missing)
                .sum();
            print_wrapped(&format!(
                "NO COMMAND is shown for {} of them, with {}, at revisions {} to {}.",
                omitted.len(),
                pluralize(missing, "missing key"),
                first.activity.revisions.first,
                last.activity.revisions.last
            ))?;
        }
        shown
            .into_iter()
            .try_for_each(|deletion| self.print_deletion(deletion))
    }

    fn print_deletion(&self, deletion: &Deletion) -> Result<(), Fatal> {
        let activity = &deletion.activity;
        let keys = match activity.keys {
            1 => activity.prefix.in_quotes(),
            count => format!("{count} keys under {}", activity.prefix.in_quotes()),
        };
        let what = format!("the deletion of {keys} at {}", activity.from);
        let purpose = match activity.missing {
            0 => format!("After {what}, every key was created again. To compare the values"),
            missing if missing == activity.keys => format!("To undo {what}"),
            missing => format!("To undo {what} ({missing} still missing)"),
        };
        let undo = self.undo_command(
            "deletions",
            &activity.revisions.to_string(),
            activity.timeline,
        );
        print_wrapped(&format!("\n{purpose}:\n\n    {undo}"))?;
        Self::print_doubts(deletion)
    }

    fn print_doubts(deletion: &Deletion) -> Result<(), Fatal> {
        if deletion.replaced > 0 {
            print_wrapped(&format!(
                "\nAfterwards, {} got other values, perhaps defaults. Only --overwrite restores \
                 the values from before this deletion.",
                pluralize(deletion.replaced, "key")
            ))?;
        }
        for object in deletion.possibly_marked.iter().take(COMMANDS_MAX) {
            print_wrapped(&format!(
                "\nThe encrypted object {} was updated meanwhile. If it is now terminating or \
                 uninstalled, also run undo with --changes={}, and that key as the only --pattern.",
                object.prefix.in_quotes(),
                object.revisions
            ))?;
        }
        if let Some(routine) = &deletion.routine_inside {
            print_wrapped(&format!(
                "\nThis includes {} under {} whose deletion may have been routine. Select fewer \
                 keys to leave that out.",
                pluralize(routine.keys, "key"),
                routine.prefix.in_quotes()
            ))?;
        }
        if let Some(revision) = deletion.later_start {
            print_wrapped(&format!(
                "\nThe range starts with the update of an encrypted object, which probably marked \
                 it for deletion. To keep that update, start at {revision}."
            ))?;
        }
        if let Some(revision) = deletion.earlier_start {
            print_wrapped(&format!(
                "\nAn encrypted object was updated at revision {revision}. Start the range there \
                 only if that update began its deletion, which then waited for a finalizer."
            ))?;
        }
        Ok(())
    }

    fn undo_command(&self, option: &'static str, revisions: &str, timeline: Timeline) -> Command {
        let Self {
            args,
            reader,
            connections,
        } = self;
        let mut undo = Command::syncer("undo").option(option, revisions);
        for prefix in &args.keys.prefix {
            undo = undo.option("prefix", prefix);
        }
        for pattern in &args.keys.pattern {
            undo = undo.option("pattern", pattern);
        }
        if args.reader.timeline.is_some()
            || !reader
                .catalog
                .bases
                .iter()
                .map(|base| base.timeline)
                .all_equal()
        {
            undo = undo.option("timeline", timeline);
        }
        if let Some(version) = args.reader.primary_version {
            undo = undo.option("primary-version", version);
        }
        let is_needed = |name: &str| {
            let file = connections.config.as_ref();
            file.is_none_or(|file| file.overridden.iter().any(|option| option == name))
        };
        if is_needed("archive") {
            undo = undo.option("archive", &reader.store.location);
        }
        if is_needed("stream") {
            undo = undo.option("stream", &args.reader.stream.name);
        }
        match connections.primary.endpoints.is_empty() {
            true => connections
                .connect(undo)
                .option("primary-endpoints", "PRIMARY"),
            false => connections.connect(undo),
        }
    }
}
