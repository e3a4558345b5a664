//! The command line: parses the arguments, and calls the subcommand. The large subcommands have
//! their own crates, each with a module `cli`; the small ones and the help are submodules here.

mod adopt_keys;
mod allow_deletions;
mod config;
mod default_file;
#[cfg(test)]
mod documents_tests;
mod drill;
mod dump;
mod etcdctl_names;
mod etcdctl_variables;
mod help;
mod man_pages;
#[cfg(test)]
mod options_tests;
mod parse;
mod replay;
mod resync;
mod seed;
mod status;
mod version;

use std::path::{Path, PathBuf};

use clap::{Command as Definition, CommandFactory as _, Parser, Subcommand};
use etcd_syncer_attach::cli as attach;
use etcd_syncer_base::command_hints::Connections;
use etcd_syncer_base::exit::{Cause, Exit, Fatal, fatal};
use etcd_syncer_check::cli as check;
use etcd_syncer_command::arguments::option_sources::Sources;
use etcd_syncer_command::console::{logging, output};
use etcd_syncer_command::sites::direction::{self, Wanted};
use etcd_syncer_config::{OnlyCluster, Retired, lenient};
use etcd_syncer_daemon::cli as run;
use etcd_syncer_history::cli as archive;
use etcd_syncer_moves::cli as moves;
use etcd_syncer_roles::End;

use parse::Parsed;

/// Disaster recovery for etcd. Replicates a cluster (the primary) to a cluster at another site (the
/// standby), to a continuous backup (the archive), or to both. Failover and switchover are manual.
#[derive(Debug, Parser)]
#[command(name = "etcd-syncer", version, max_term_width = 80)]
struct Cli {
    /// YAML configuration file. Its keys are the option names without the leading dashes.
    /// [default: /etc/etcd-syncer.yaml, if the command needs a cluster or an archive and none is
    /// set]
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
    /// Run preflight checks on both clusters, and add etcd-syncer to the primary as a learner.
    Attach(Box<attach::Attach>),
    /// Start or resume replication to the standby and the archive.
    #[command(alias = "sync")]
    Run(Box<run::Args>),
    /// Show the replication status of a running instance or, with --standby-endpoints on the
    /// command line, of all streams of a standby. Exits with code 0 only if they are in sync, and
    /// there is no warning.
    Status(Box<status::Args>),
    /// Print each setting of `run` and where it comes from, without connecting to a cluster.
    Config(Box<config::Args>),
    /// Remove etcd-syncer's learner from the primary.
    Detach(attach::Detach),
    /// Remove the learner, and etcd-syncer's keys and users, from the cluster that has the clients.
    /// This gives up the other cluster, as at the end of a migration.
    Remove(Box<moves::remove::Args>),
    /// Restore a standby from the primary's data directories, a saved snapshot or a captured log.
    Replay(Box<replay::Args>),
    /// Create the initial database of a standby, so that it preserves the primary's revisions.
    Seed(Box<seed::Args>),
    /// Failover: promote the standby after the primary is lost, and freeze the primary if it
    /// returns.
    #[command(visible_alias = "failover")]
    Promote(moves::Promote),
    /// Switchover: freeze a healthy primary, and promote the standby without data loss. Your load
    /// balancer or --on-open command then moves the clients.
    #[command(visible_alias = "switchover")]
    Switch(moves::Switch),
    /// Overwrite a site and make it the standby: after a move, or after the site was rebuilt.
    /// Writes that only this site has are listed and saved first.
    Rejoin(Box<moves::rejoin::Args>),
    /// Rehearse a restore from the archive, and a failover to the standby, on temporary copies. No
    /// cluster is changed, and an archive needs only its location and its key.
    Drill(Box<drill::Args>),
    /// Verify that the standby matches the primary. Clients can keep writing meanwhile.
    #[command(alias = "diff")]
    Check(Box<check::Args>),
    /// Allow the deletions that a ZooKeeper stream is holding back, accepting the current tree.
    AllowDeletions(allow_deletions::Args),
    /// List the keys without an owner in the scope of a ZooKeeper stream or a shared stream, and
    /// give them to the stream. It then updates or deletes them as its source does.
    AdoptKeys(adopt_keys::Args),
    /// Save the standby's database, and restart a stream from a new snapshot of the primary.
    Resync(resync::Args),
    /// List the restorable times and the gaps of an archive.
    Archive(archive::list::Args),
    /// Let the instance on this host apply a much shorter --archive-retention or --archive-keep at
    /// once. Its status says which states that deletes.
    ConfirmRetention(archive::confirm_retention::Args),
    /// Write a snapshot file from an archive, by default of the latest state.
    Restore(archive::restore::Args),
    /// List the changes of keys from an archive, with times and users, or from a snapshot file.
    History(Box<archive::history::Args>),
    /// Print past values from an archive or a snapshot file, and Kubernetes objects as YAML.
    Show(Box<archive::show::Args>),
    /// Put keys from an archive or a snapshot file back on the primary, after a preview.
    Undo(Box<archive::undo::Args>),
    /// Inspect etcd snapshots, databases and raft logs offline.
    #[command(subcommand)]
    Dump(dump::Command),
    /// Show the version of etcd-syncer, and the etcd versions that it supports.
    Version(version::Args),
    /// Print a shell completion script.
    Completions(version::Completions),
    /// Write manual pages.
    ManPages(man_pages::Args),
}

const PROCESS: &str = "Process";

/// The complete definition of the command line, used for both parsing and documentation.
fn command() -> Definition {
    let program = OnlyCluster::add_aliases(Retired::added_to(Cli::command()));
    help::added_to(lenient(program))
}

/// Parses the arguments and runs the command.
pub fn main() -> Result<Exit, Fatal> {
    // A usage error has no parsed options.
    let mut options = std::env::args_os().take_while(|word| word != "--");
    let wants_json = options.any(|word| word == "--json");
    parse_and_execute().map_err(|error| {
        if wants_json && let Err(unprinted) = output::print_json_error(&error) {
            return error.with_hint(unprinted);
        }
        error
    })
}

fn parse_and_execute() -> Result<Exit, Fatal> {
    let mut directions = parse::parse(command(), std::env::args_os())?.into_iter();
    let Some(mut given) = directions.next() else {
        return Ok(Exit::Ok);
    };
    let mut reverse = directions.next();
    logging::note_retired(std::mem::take(&mut given.retired));
    let command = &given.command;
    if let Command::Replay(_) = command {
        replay::start_log();
    }
    let wanted = if given.sources.file.writes_to_primary() {
        command.direction_into_primary()?
    } else {
        command.direction()
    };
    let primary = direction::choose(&wanted, &given.sources)
        .map_err(|error| given.sources.locate(error))
        .map_err(|error| {
            if let Command::Check(_) = given.command { check::cannot_tell(error) } else { error }
        })?;
    if primary == End::Target
        && let Some(reverse) = &mut reverse
    {
        std::mem::swap(&mut given, reverse);
    }
    if let Some(data_dir) = &given.sources.data_dir {
        use_for_temporary_files(data_dir);
    }
    execute(given.command, &given.sources, reverse.as_ref())
}

impl Command {
    fn direction(&self) -> Wanted<'_> {
        match self {
            Self::Attach(args) => args.to.or(Wanted::ToStandby),
            Self::Seed(args) => args.to.or(Wanted::Missing),
            Self::Promote(args) => args.direction(),
            Self::Switch(args) => args.direction(),
            Self::Rejoin(args) => args.site.or(Wanted::Missing),
            Self::Drill(_) | Self::Check(_) | Self::Resync(_) | Self::Replay(_) => {
                Wanted::ToStandby
            }
            Self::Undo(_) => Wanted::FromPrimary,
            Self::History(_) => Wanted::FromPrimaryIfAny,
            Self::Detach(_) => Wanted::FromServing,
            Self::Remove(_) => Wanted::ToRemaining,
            Self::Run(_)
            | Self::Status(_)
            | Self::Config(_)
            | Self::AllowDeletions(_)
            | Self::AdoptKeys(_)
            | Self::Archive(_)
            | Self::ConfirmRetention(_)
            | Self::Restore(_)
            | Self::Show(_)
            | Self::Dump(_)
            | Self::Version(_)
            | Self::Completions(_)
            | Self::ManPages(_) => Wanted::Any,
        }
    }

    /// The direction for the file of a stream that writes into whichever site is the primary.
    fn direction_into_primary(&self) -> Result<Wanted<'_>, Fatal> {
        if matches!(self, Self::Check(_) | Self::AllowDeletions(_) | Self::AdoptKeys(_)) {
            return Ok(Wanted::ToServing);
        }
        if matches!(self.direction(), Wanted::Any) {
            return Ok(Wanted::Any);
        }
        Err(fatal![
            Cause::Usage,
            "this command does not apply to the ZooKeeper stream that the file describes",
            hint = "pass the file of the replication between the sites with --config"
        ])
    }
}

/// The container image has no `/tmp`, and the data directory is sized for a snapshot. `TMPDIR`
/// takes precedence, and so does `/tmp` if this user cannot write to the data directory.
fn use_for_temporary_files(data_dir: &Path) {
    let has_tmpdir = std::env::var_os("TMPDIR").is_some_and(|path| !path.is_empty());
    if !has_tmpdir && tempfile::tempfile_in(data_dir).is_ok() {
        let _is_first = tempfile::env::override_temp_dir(data_dir);
    }
}

/// Runs a subcommand. `reverse` has the options of the other direction, if the sites have names.
///
/// A subcommand sets `connections` once it has validated the options of its clusters. They complete
/// the commands that its error suggests.
fn execute(command: Command, sources: &Sources, reverse: Option<&Parsed>) -> Result<Exit, Fatal> {
    let reverse_sources = reverse.map(|reverse| &reverse.sources);
    let file = sources.config_file.clone();
    let connections = &mut Connections::default();
    let result = match command {
        Command::Config(_) => return config::main(sources, reverse_sources),
        Command::Attach(args) => attach::attach(*args, connections),
        Command::Detach(args) => {
            let other_site = match reverse.map(|reverse| &reverse.command) {
                Some(Command::Detach(other_site)) => Some(other_site),
                Some(_) | None => None,
            };
            attach::detach(&args, other_site, connections)
        }
        Command::Run(_) => {
            let file_options = parse::file_options(&self::command());
            return run::main(sources, reverse_sources, file_options, version::commit());
        }
        Command::Status(args) => status::main(&args, sources),
        Command::Replay(args) => replay::main(*args, connections),
        Command::Seed(args) => seed::main(*args, sources, connections),
        Command::Promote(args) => moves::promote(args, sources, connections),
        Command::Switch(args) => moves::switch(args, sources, connections),
        Command::Rejoin(args) => moves::rejoin::main(*args, connections),
        Command::Remove(args) => moves::remove::main(*args, connections),
        Command::Drill(args) => drill::main(&args, file.as_ref(), connections),
        Command::Check(args) => check::main(*args, connections),
        Command::AllowDeletions(args) => allow_deletions::main(args),
        Command::AdoptKeys(args) => adopt_keys::main(args, connections),
        Command::Resync(args) => resync::main(args, sources, connections),
        Command::Archive(args) => archive::list::main(&args),
        Command::ConfirmRetention(args) => archive::confirm_retention::main(&args),
        Command::Restore(args) => {
            archive::restore::main(&args, sources.data_dir.as_deref(), file.as_ref())
        }
        Command::Show(args) => archive::show::main(&args),
        Command::History(args) => archive::history::main(&args, file),
        Command::Undo(args) => archive::undo::main(&args, connections),
        Command::Dump(command) => dump::main(&command, sources),
        Command::Version(args) => version::main(&args),
        Command::Completions(args) => version::completions(&args),
        Command::ManPages(args) => man_pages::main(&args),
    };
    result.map_err(|error| sources.locate(error.completed(connections)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(command: &mut Definition, path: &str) {
        let path = format!("{path} {}", command.get_name());
        for help in [command.render_long_help(), command.render_help()] {
            let text = help.to_string();
            let long: Vec<&str> = text.lines().filter(|line| line.chars().count() > 80).collect();
            assert!(long.is_empty(), "{path}: {long:#?}");
        }
        for subcommand in command.get_subcommands_mut() {
            check(subcommand, &path);
        }
    }

    #[test]
    fn help_fits_80_columns_and_groups_the_options() {
        let mut command = command();
        command.build();
        check(&mut command, "");
        let run = command.find_subcommand_mut("run").unwrap();
        let text = run.render_long_help().to_string();
        let headings = text.lines().filter(|line| line.ends_with(':') && !line.starts_with(' '));
        assert_eq!(
            headings.collect::<Vec<_>>(),
            [
                "Primary:",
                "Standby:",
                "Scope:",
                "Limits:",
                "ZooKeeper:",
                "Process:",
                "Archive:",
                "Moving clients:",
                "Retired:",
                "Example:"
            ]
        );
    }
}
