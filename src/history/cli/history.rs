//! The arguments and output of `etcd-syncer history`, which ends with the commands that undo the
//! deletions.

use std::time::Duration;

use etcd_syncer_archive::Target;
use etcd_syncer_archive::read::{LOOK_BACK, Reader, history};
use etcd_syncer_base::command_hints::{ConfigFile, Connections};
use etcd_syncer_base::exit::{Cause, Exit, Fatal, fatal};
use etcd_syncer_base::text::Message;
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_command::output::print_wrapped;
use etcd_syncer_config::{PrimaryArgs, TlsArgs};
use etcd_syncer_net::client::Role;

use super::catch_up::{self, Opened};
use super::history_advice::Advice;
use super::history_listing::{Format, Listing, end_of};
use super::options::{KeyArgs, ReaderArgs};
use super::progress::with_progress;

/// Options of `history`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Start at this time or age.
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = Timestamp::parse)]
    since: Timestamp,
    /// End at this time or age.
    #[arg(long, value_name = "TIME", value_parser = Timestamp::parse)]
    until: Option<Timestamp>,
    /// Print the values: as a diff below each change, and as base64 in JSON.
    #[arg(long)]
    show_values: bool,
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
    let primary = args.primary.clone().check(args.tls.min_version)?;
    let runtime = etcd_syncer_command::runtime()?;
    let Opened { reader, coverage, .. } = runtime.block_on(async {
        let cluster =
            primary.as_ref().map(|primary| primary.cluster(Role::PRIMARY, Duration::ZERO));
        let since = Target::Time(args.since.minus(LOOK_BACK));
        catch_up::open(&args.reader, since, cluster.as_ref()).await
    })?;
    let format = Format { as_json: args.reader.json, shows_values: args.show_values };
    let mut listing = Listing::new(args.since, args.until, format);
    let scan = history(&reader, &selection, args.since, &mut listing);
    let problems = runtime.block_on(with_progress(&reader, scan))?;
    if !args.reader.json {
        let deletions = listing.deletions();
        let is_empty = listing.is_empty();
        listing.print(&reader, &deletions)?;
        if is_empty && args.keys.prefix.iter().any(|prefix| prefix.contains('*')) {
            print_wrapped(
                "In --prefix, * is an ordinary character. For a wildcard, use --pattern.",
            )?;
        }
        let connections = Connections {
            config: file,
            ..primary.map(|primary| primary.primary_connections()).unwrap_or_default()
        };
        if selection.is_everything() {
            print_wrapped(
                "With --prefix, --pattern or --namespace, this command also prints how to undo a \
                 deletion.",
            )?
        } else {
            Advice {
                keys: &args.keys,
                args: &args.reader,
                reader: &reader,
                connections,
                unselected: &listing.unselected,
                archive_ends: end_of(&reader),
                is_archive_behind: coverage.doubt().is_some(),
            }
            .print(&deletions, &listing.vanished)?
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
