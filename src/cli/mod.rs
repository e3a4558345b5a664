//! The command line: parses the arguments, runs the subcommand and prints its result. `main` calls
//! this module. There is one submodule for each subcommand or pair of subcommands, plus shared
//! helpers for parsing, help, prompts, logging and terminal output.

mod attach;
mod check;
mod config;
mod confirm;
#[cfg(test)]
mod documents_tests;
mod dump;
mod help;
#[cfg(test)]
mod options_tests;
mod output;
mod parse;
#[cfg(test)]
mod released_tests;
mod replay;
mod resync;
mod run;
mod runtime;
mod seed;
mod signals_and_logging;
mod snapshot_progress;
mod status;
mod switchover;
mod terminal;
mod version;
mod zookeeper;

use std::path::PathBuf;

use clap::{Command as Definition, CommandFactory as _, Parser, Subcommand};

use crate::config::{Retired, lenient};
use crate::exit::{Exit, Fatal};

/// Replicates an etcd cluster (the primary) into an independent one (the standby), as a raft
/// learner of the primary.
#[derive(Debug, Parser)]
#[command(name = "etcd-syncer", version, max_term_width = 80)]
struct Cli {
    /// YAML file with options, under the same names without the dashes in front.
    #[arg(
        long,
        env = "ETCD_SYNCER_CONFIG",
        global = true,
        help_heading = PROCESS,
        value_name = "FILE"
    )]
    config: Option<PathBuf>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Look whether everything is ready, and add this program to the primary as a learner.
    Attach(Box<attach::Attach>),
    /// Follow a primary and keep a standby equal to it.
    #[command(alias = "sync")]
    Run(Box<crate::config::RunArgs>),
    /// Show at a glance how a running process does, or with --standby-endpoints on the command
    /// line all streams of a standby. The exit code is 0 if they are in sync.
    Status(Box<status::Args>),
    /// Take the options of `run`, and print each setting and its source, without connecting.
    Config(Box<config::Args>),
    /// Remove this program's learner from the primary.
    Detach(attach::Detach),
    /// Bring what is on the disks of a primary, in a saved snapshot or a captured log to a standby.
    Replay(Box<replay::Args>),
    /// Make the database of a standby that begins with the revisions of its primary.
    Seed(Box<seed::Args>),
    /// Make the standby the cluster that clients write to, as the primary is lost.
    Promote(switchover::Promote),
    /// Move clients from a living primary to the standby, with nothing lost.
    Switch(switchover::Switch),
    /// Rehearse a promotion on a copy of the standby, and change nothing.
    Drill(switchover::Drill),
    /// Compare the standby with the primary, while clients write.
    #[command(alias = "diff")]
    Check(Box<check::Args>),
    /// Let a stream from ZooKeeper delete the keys that it holds back, and accept the tree as
    /// it is.
    AllowDeletions(zookeeper::AllowDeletions),
    /// Make a stream begin with a snapshot of the primary again.
    Resync(resync::Args),
    /// Show what is in files of the primary, offline.
    #[command(subcommand)]
    Dump(dump::Command),
    /// Show the version, and which releases of etcd it knows.
    Version(version::Args),
    /// Print what completes commands in a shell.
    Completions(version::Completions),
    /// Write manual pages.
    ManPages(version::ManPages),
}

const PROCESS: &str = "Process";

/// The complete definition of the command line, used for both parsing and documentation.
fn command() -> Definition {
    help::added_to(lenient(Retired::added_to(Cli::command())))
}

/// Parses the arguments and runs the command.
pub fn main() -> Result<Exit, Fatal> {
    let Some(given) = parse::parse::<Cli>(command())? else {
        return Ok(Exit::Ok);
    };
    signals_and_logging::note_retired(given.retired);
    execute(given.options.command, &given.sources).map_err(|fatal| {
        match given.sources.file.locate(&fatal.message) {
            Some(place) if fatal.exit == Exit::Usage => fatal.with_detail(&place),
            Some(_) | None => fatal,
        }
    })
}

fn execute(command: Command, sources: &parse::Sources) -> Result<Exit, Fatal> {
    let file = sources.file.absolute_path();
    match command {
        Command::Config(args) => config::main(*args, sources),
        Command::Attach(args) => attach::attach(*args),
        Command::Detach(args) => attach::detach(args),
        Command::Run(args) => run::main(*args, file),
        Command::Status(args) => status::main(&args, sources),
        Command::Replay(args) => replay::main(*args),
        Command::Seed(args) => seed::main(*args),
        Command::Promote(args) => switchover::promote(args, file),
        Command::Switch(args) => switchover::switch(args, file),
        Command::Drill(args) => switchover::drill(args),
        Command::Check(args) => check::main(*args),
        Command::AllowDeletions(args) => zookeeper::allow_deletions(args),
        Command::Resync(args) => resync::main(args),
        Command::Dump(command) => dump::main(&command),
        Command::Version(args) => version::main(&args),
        Command::Completions(args) => version::completions(&args),
        Command::ManPages(args) => version::man_pages(&args),
    }
}

/// Creates the async runtime for a subcommand, and sets up minimal logging if there is none yet.
fn runtime() -> Result<runtime::Runtime, Fatal> {
    signals_and_logging::start_minimal_log();
    tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .map(runtime::Runtime)
        .map_err(|error| Fatal::new(Exit::Failed, format!("start the runtime: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(command: &mut Definition, path: &str) {
        let path = format!("{path} {}", command.get_name());
        for help in [command.render_long_help(), command.render_help()] {
            let text = help.to_string();
            let long: Vec<&str> = text
                .lines()
                .filter(|line| line.chars().count() > 80)
                .collect();
            assert!(long.is_empty(), "{path}: {long:#?}");
        }
        for subcommand in command.get_subcommands_mut() {
            check(subcommand, &path);
        }
    }

    #[test]
    fn help_fits_80_columns_and_lists_required_options_first() {
        let mut command = command();
        command.build();
        check(&mut command, "");
        let run = command.find_subcommand_mut("run").unwrap();
        let text = run.render_long_help().to_string();
        let headings = text
            .lines()
            .filter(|line| line.ends_with(':') && !line.starts_with(' '));
        assert_eq!(
            headings.collect::<Vec<_>>(),
            [
                "Required:",
                "Primary:",
                "Standby:",
                "Scope:",
                "Limits:",
                "ZooKeeper:",
                "Process:",
                "Retired:",
                "Example:"
            ]
        );
    }
}
