//! The arguments and output of `etcd-syncer history`, which ends with the commands that undo the
//! deletions.

use std::io::{self, Write};

use bytes::Bytes;
use itertools::Itertools as _;

use super::options::{KeyArgs, ReaderArgs};
use super::progress::with_progress;
use crate::archive::Timestamp;
use crate::archive::read::{KeyChanges, Reader, history};
use crate::cli::output::{ignore_broken_pipe, print_wrapped};
use crate::command::archive::{Deletion, Deletions};
use crate::config::{PrimaryArgs, TlsArgs};
use crate::etcd::command_hints::{ConfigFile, Connections};
use crate::etcd::plural::pluralize;
use crate::exit::{Exit, Fatal};
use crate::text::{Command, Escape as _, Message};

/// Of each revision's keys. JSON has all of them.
const KEYS_SHOWN: usize = 5;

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
    // Only for the printed commands.
    #[command(flatten)]
    primary: PrimaryArgs,
    #[command(flatten)]
    tls: TlsArgs,
}

pub(in crate::cli) fn main(args: &Args, file: Option<ConfigFile>) -> Result<Exit, Fatal> {
    let (selection, runtime) = (args.keys.selection()?, crate::cli::runtime()?);
    let primary = args.primary.clone().check(args.tls.min_version)?;
    let reader = runtime.block_on(args.reader.open())?;
    let (mut deletions, mut count) = (Deletions::default(), 0_u64);
    let mut show = |changes: KeyChanges| {
        if !selection.is_everything() {
            deletions.note(&changes);
        }
        count += 1;
        ignore_broken_pipe(print(&changes, args.reader.json, &mut io::stdout().lock()))
    };
    let problems = runtime.block_on(with_progress(
        &reader,
        Box::pin(history(&reader, &selection, args.since, &mut show)),
    ))?;
    let exit = report_unlisted(&reader, args.since, &problems);
    if args.reader.json {
        return Ok(exit);
    }
    let ranges = reader.catalog.ranges();
    let from = ranges
        .iter()
        .map(|it| it.from())
        .min()
        .unwrap_or_default()
        .max(args.since);
    let until = ranges.last().map(|it| it.until).unwrap_or_default();
    let count = pluralize(count, "revision");
    print_wrapped(&format!(
        "\nListed {count} since {from}. The archive ends at {until}; a write takes \
         up to 5 s to appear."
    ))?;
    if selection.is_everything() {
        print_wrapped(
            "With --prefix or --pattern, this command also prints how to undo a deletion.",
        )?;
        return Ok(exit);
    }
    let connections = Connections {
        config: file,
        ..primary
            .map(|it| it.primary_connections())
            .unwrap_or_default()
    };
    for deletion in deletions.most_likely() {
        let undo = undo_command(args, &reader, &deletion, &connections);
        let (keys, time) = (pluralize(deletion.keys, "key"), deletion.from);
        let purpose = match deletion.missing {
            0 => format!(
                "Every key that was deleted at {time} was created again. To overwrite {keys} with \
                 the values from before that deletion"
            ),
            _ => format!("To undo the deletion of {keys} at {time}"),
        };
        print_wrapped(&format!("\n{purpose}:\n\n    {undo}"))?;
    }
    Ok(exit)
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

fn undo_command(args: &Args, reader: &Reader, deletion: &Deletion, to: &Connections) -> Command {
    let is_needed = |name| {
        to.config
            .as_ref()
            .is_none_or(|it| it.overridden.iter().any(|it| it == name))
    };
    let mut options = vec![("until-revision", deletion.before.to_string())];
    options.extend(args.keys.prefix.iter().map(|it| ("prefix", it.clone())));
    options.extend(args.keys.pattern.iter().map(|it| ("pattern", it.clone())));
    if args.reader.timeline.is_some()
        || !reader
            .catalog
            .bases
            .iter()
            .map(|it| it.timeline)
            .all_equal()
    {
        options.push(("timeline", deletion.timeline.to_string()));
    }
    options.extend(
        args.reader
            .primary_version
            .map(|it| ("primary-version", it.to_string())),
    );
    let place = [
        ("archive", reader.store.location.to_string()),
        ("stream", args.reader.stream.name.clone()),
    ];
    options.extend(place.into_iter().filter(|it| is_needed(it.0)));
    let undo = options
        .into_iter()
        .fold(Command::syncer("undo"), |undo, it| undo.option(it.0, it.1));
    match to.primary.endpoints.is_empty() {
        true => to.connect(undo).option("primary-endpoints", "PRIMARY"),
        false => to.connect(undo),
    }
}

fn print(changes: &KeyChanges, as_json: bool, out: &mut impl Write) -> io::Result<()> {
    let KeyChanges {
        time,
        revision,
        user,
        ..
    } = changes;
    let deleted = if changes.is_lease_end {
        "expired"
    } else {
        "deleted"
    };
    let lists: [(_, &[Bytes]); 3] = [
        ("created", &changes.created),
        ("updated", &changes.updated),
        (deleted, &changes.deleted),
    ];
    let mut rows = lists
        .into_iter()
        .flat_map(|(action, keys)| keys.iter().map(move |it| (action, it)));
    if as_json {
        return rows.try_for_each(|(action, key)| {
            let row = serde_json::json!({
                "time": time, "is_late": changes.is_late, "timeline": changes.timeline,
                "revision": revision, "user": user, "action": action, "key": key.escaped(),
            });
            writeln!(out, "{row}")
        });
    }
    let late = if changes.is_late { " or earlier" } else { "" };
    let by = if user.is_empty() {
        String::new()
    } else {
        format!("  by {}", user.in_quotes())
    };
    for (action, key) in rows.by_ref().take(KEYS_SHOWN) {
        writeln!(
            out,
            "{time}{late}  revision {revision}  {action}  {}{by}",
            key.in_quotes()
        )?;
    }
    match rows.count() {
        0 => Ok(()),
        more => writeln!(
            out,
            "{time}{late}  revision {revision}  and {}",
            pluralize(more, "more key")
        ),
    }
}
