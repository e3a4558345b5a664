//! Implements `etcd-syncer dump`, which inspects etcd's files offline. This directory has one
//! module for each subcommand (`snapshot`, `diff`, `wal`), and the formatting that they use.

mod diff;
mod items;
mod request_fields;
mod snapshot;
mod wal;
mod wal_entries;

use std::io::{BufWriter, Write};

use etcd_syncer_archive::SnapshotKey;
use etcd_syncer_base::exit::{Cause, Exit, Fatal};
use etcd_syncer_base::text::{Message, ToMessage};
use etcd_syncer_command::arguments::option_sources::Sources;
use etcd_syncer_command::console::output::ignore_broken_pipe;
use etcd_syncer_config::SnapshotKeyArgs;

/// What to dump.
#[derive(Debug, clap::Subcommand)]
pub(super) enum Command {
    /// Show the contents of a saved snapshot, or of a stopped member's database.
    Snapshot(snapshot::Args),
    /// Show the differences between two databases.
    Diff(diff::Args),
    /// Show a member's raft log, or a captured log.
    Wal(wal::Args),
}

pub(super) fn main(command: &Command, sources: &Sources) -> Result<Exit, Fatal> {
    let mut out = BufWriter::new(std::io::stdout().lock());
    let dumped = match command {
        Command::Snapshot(args) => snapshot::dump(args, &key(&args.key, sources)?, &mut out),
        Command::Diff(args) => diff::dump(args, &key(&args.key, sources)?, &mut out),
        Command::Wal(args) => wal::dump(args, &key(&args.key, sources)?, &mut out),
    };
    // A comparison fills the buffer only with differences.
    let differs = matches!(command, Command::Diff(_)) && dumped.is_err();
    let exit = if differs { Exit::Negative } else { Exit::Ok };
    match dumped.and(out.flush().map_err(Stop::Output)) {
        Ok(()) | Err(Stop::Differs) => Ok(exit),
        Err(Stop::Output(error)) => ignore_broken_pipe(Err(error)).map(|()| exit),
        Err(Stop::Input(why)) => Err(Fatal::new(Cause::Failed, why)),
        Err(Stop::CannotTell(why)) => Err(Fatal::new(Cause::CannotTell, why)),
        Err(Stop::Usage(why)) => Err(Fatal::new(Cause::Usage, why)),
    }
}

/// The parser applies the configuration file only to the options of a top-level command.
fn key(given: &SnapshotKeyArgs, sources: &Sources) -> Result<SnapshotKey, Fatal> {
    Ok(if given.is_given() { given.read() } else { sources.read::<SnapshotKeyArgs>()?.read() })
}

/// Why a dump stops early or exits with a non-zero code.
#[derive(Debug)]
enum Stop {
    /// The input is invalid.
    Input(Message),
    /// The compared databases differ; the differences were printed.
    Differs,
    /// An input of the comparison cannot be read.
    CannotTell(Message),
    /// The options are inconsistent.
    Usage(Message),
    /// Writing the output failed.
    Output(std::io::Error),
}

impl Stop {
    fn input(error: impl ToMessage) -> Self {
        Self::Input(error.to_message())
    }
}

impl From<std::io::Error> for Stop {
    fn from(error: std::io::Error) -> Self {
        Self::Output(error)
    }
}
