//! The arguments and report of `etcd-syncer restore`.

pub(super) mod candidates;
mod pending_uploads;

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use etcd_syncer_archive::Target;
use etcd_syncer_archive::read::Reached;
use etcd_syncer_base::command_hints::ConfigFile;
use etcd_syncer_base::exit::{Exit, Fatal};
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_base::text::{Command, message};
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_command::arguments::initial_cluster::{
    self, Destination, InitialMember, restore_commands,
};
use etcd_syncer_command::console::output;
use etcd_syncer_net::client::log_if_slow;
use itertools::Itertools as _;

use self::pending_uploads::PendingUploads;
use super::options::{
    ReaderArgs, TargetArgs, warn_if_incomplete, warn_if_old, warn_of_inexact_users,
};
use super::progress::with_progress;
use crate::{Restored, restore};

/// Options of `restore`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Snapshot file to write.
    #[arg(value_name = "FILE")]
    output: PathBuf,
    /// Members of the new cluster, for the printed commands. [default: the archived members]
    #[arg(
        long,
        value_name = "NAME=URL,..",
        value_delimiter = ',',
        value_parser = initial_cluster::member
    )]
    initial_cluster: Vec<InitialMember>,
    /// Overwrite the file if it exists.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    target: TargetArgs,
    #[command(flatten)]
    reader: ReaderArgs,
}

impl Args {
    /// This command, without the options that select the archive and the state.
    fn as_command(&self, config: Option<&ConfigFile>) -> Command {
        let mut command = Command::syncer("restore").arg(self.output.display());
        if !self.initial_cluster.is_empty() {
            let members = self.initial_cluster.iter();
            let mut members = members.map(|member| format!("{}={}", member.name, member.peer_url));
            command = command.option("initial-cluster", members.join(","));
        }
        if self.force {
            command = command.arg("--force");
        }
        match config {
            Some(file) => file.complete(command, Vec::new()),
            None => command,
        }
    }
}

#[derive(serde::Serialize)]
struct Report<'a> {
    file: &'a Path,
    #[serde(flatten)]
    restored: Restored,
    /// One command for each member.
    restore: Vec<Command>,
    #[serde(skip)]
    is_latest: bool,
}

pub fn main(
    args: &Args,
    data_dir: Option<&Path>,
    config: Option<&ConfigFile>,
) -> Result<Exit, Fatal> {
    initial_cluster::check(&args.initial_cluster)?;
    let runtime = etcd_syncer_command::runtime()?;
    let file = &args.output;
    let target = args.target.target().unwrap_or(Target::Latest);
    let pending = data_dir.filter(|_| target == Target::Latest).and_then(PendingUploads::read);
    let reader = match &pending {
        Some(pending) => runtime.block_on(log_if_slow(
            "waiting for the instance's pending uploads",
            pending.open_after_upload(&args.reader),
        ))?,
        None => runtime.block_on(args.reader.open_history_of(target))?,
    };
    if target == Target::Latest {
        let command = args.reader.repeat_in(args.as_command(config), &reader, config);
        runtime.block_on(candidates::refuse_if_several(&args.reader, &reader, &command))?;
    }
    let check = |at: &Reached| {
        args.target.check_standing(at)?;
        pending.as_ref().map_or(Ok(()), |writes| writes.check_included(at))
    };
    let restoring = restore(&reader, target, file, args.force, check);
    let restored = runtime.block_on(with_progress(&reader, restoring))?;
    if let Some(successor) = reader.replacement_of(restored.at.timeline.cluster) {
        let mut note = message![
            "NOTE: this state is that of a former primary, and has no writes of its successor, \
             cluster {successor}"
        ];
        if args.initial_cluster.is_empty() {
            note = note.with_hint(
                "the commands are for the former primary's members; for others, pass \
                 --initial-cluster",
            );
        }
        tracing::warn!("{note}");
    }
    if restored.at.timeline.is_watch() && args.initial_cluster.is_empty() {
        let note = message![
            "NOTE: a watch shows no changes of members, so the commands are for the members of \
             this state's base",
            hint = "if a member was replaced since, pass --initial-cluster"
        ];
        tracing::warn!("{note}");
    }
    let members =
        if args.initial_cluster.is_empty() { &restored.members } else { &args.initial_cluster };
    // Another token gives another cluster ID, which keeps surviving members out.
    let token = format!("restored-{}", Timestamp::now().0);
    let mut restore = restore_commands(file, members, &token, Destination::CurrentDirectory);
    if !restored.has_etcdutl {
        restore = restore.into_iter().map(Command::without_etcdutl).collect();
    }
    output::print(
        &Report { file, restored, restore, is_latest: target == Target::Latest },
        args.reader.json,
        print,
    )?;
    Ok(Exit::Ok)
}

/// What a restored state contains, and where it is in the cluster's history.
pub(super) fn describe(Restored { at, keys, leases, users, .. }: &Restored) -> String {
    format!(
        "{}, {} and {} of cluster {} at revision {}, as of {}",
        pluralize(keys, "key"),
        pluralize(leases, "lease"),
        pluralize(users, "user"),
        at.timeline.cluster,
        at.revision,
        at.time,
    )
}

fn print(report: &Report<'_>, out: &mut impl Write) -> io::Result<()> {
    let at = &report.restored.at;
    writeln!(out, "{}: {}", report.file.display(), describe(&report.restored))?;
    if report.is_latest {
        warn_if_old(at.time, out)?;
    }
    warn_if_incomplete(at, out)?;
    warn_of_inexact_users(at, out)?;
    writeln!(
        out,
        "\nStop all members, restore the file on each, and start etcd with the new data directory. \
         The cluster will start at revision {}, which makes clients such as Kubernetes discard \
         their caches.\n",
        report.restored.bump_revision
    )?;
    report.restore.iter().try_for_each(|command| writeln!(out, "    {command}"))?;
    writeln!(out, "\n{}", initial_cluster::OWNER_ADVICE)?;
    if report.restored.password_clients_must_restart {
        writeln!(
            out,
            "\nThen RESTART THE CLIENTS THAT LOG IN WITH A PASSWORD. Their requests would hang, \
             unless the members are etcd 3.4.28 or later, and have --auth-token jwt."
        )?;
    }
    writeln!(
        out,
        "\nThe new cluster is not archived until you finish the steps of runbook restore.md."
    )
}
