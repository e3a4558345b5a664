//! The arguments of `etcd-syncer promote` and `switch`. The submodules run a failover, a
//! switchover, a rejoin or a removal, and format the summary, the progress and the result.

mod as_is;
mod learner;
mod move_clients;
mod progress;
pub mod rejoin;
mod rejoin_text;
pub mod remove;
mod report_text;
mod several;
mod summary;
#[cfg(test)]
mod tests;
mod way_back;

use std::path::PathBuf;
use std::time::Duration;

use etcd_syncer_base::command_hints::{ConfigFile, Connections};
use etcd_syncer_base::exit::{Cause, Exit, Fatal, fatal};
use etcd_syncer_command::arguments::option_sources::Sources;
use etcd_syncer_command::local_etcd::Workplace;
use etcd_syncer_command::sites::direction::{SiteArgument, Wanted};
use etcd_syncer_config::{
    ArchiveUrl, ClusterConfig, FenceArgs, HookArgs, PrimaryArgs, RunArgs, StandbyArgs, StreamName,
    UncheckedAuth,
};
use etcd_syncer_net::client::log_if_slow;

use self::move_clients::run;
use self::progress::printer;
pub use self::report_text::print_drill;
use crate::{Clusters, Handover, MoveKind, PromotionReport, RecoveryOptions};

/// The options that `promote` and `switch` share.
#[derive(Debug, clap::Args)]
struct Common {
    #[command(flatten)]
    to: SiteArgument,
    #[command(flatten)]
    standby: StandbyArgs,
    #[command(flatten)]
    primary: PrimaryArgs,
    #[command(flatten)]
    stream: StreamName,
    /// Move all streams of the standby together, instead of --stream. For `switch`, these are the
    /// streams of the primary at --primary-endpoints.
    #[arg(long)]
    all_streams: bool,
    /// Roll back an unfinished failover or switchover. Not possible once the standby has been
    /// opened for clients.
    #[arg(long, conflicts_with = "dry_run")]
    abort: bool,
    /// Keep renewing the clients' leases for this long after the move, for clients that take longer
    /// than their lease's TTL to reconnect. The keys and locks of dead clients also last that long.
    #[arg(long, value_name = "TIME", value_parser = etcd_syncer_config::period)]
    hold: Option<Duration>,
    /// Confirm that all clients are stopped until the move is complete. Needed if the new primary
    /// cannot reach the revisions that they have seen, if a waiter would take a lock that is held,
    /// to move one prefix from a running primary, or to choose a frozen site whose peer port is
    /// closed.
    #[arg(long, conflicts_with = "abort")]
    clients_stopped: bool,
    /// Confirm that the clients get the standby's own address and TLS settings, so that its scheme,
    /// its trusted CAs and the names in its certificates may differ from the primary's.
    #[arg(long, conflicts_with = "abort")]
    clients_reconfigured: bool,
    #[command(flatten)]
    dialogue: Dialogue,
    #[command(flatten)]
    hook: HookArgs,
}

#[derive(Debug, clap::Args)]
struct Dialogue {
    /// Do not prompt for confirmation.
    #[arg(long)]
    yes: bool,
    /// Run the preflight checks and show the effect on clients, without changing anything.
    #[arg(long)]
    dry_run: bool,
    /// Print the report as JSON.
    #[arg(long)]
    json: bool,
    /// Print every step with its duration.
    #[arg(long)]
    verbose: bool,
}

/// Options of `promote`.
#[derive(Debug, clap::Args)]
pub struct Promote {
    /// Fail over even if the primary accepts writes. Later writes to the primary are lost.
    #[arg(long)]
    force: bool,
    /// Data directory of a stopped member of the primary, from which unreplicated entries are
    /// recovered first. Repeat for each member.
    #[arg(long, value_name = "DIR")]
    data_dir: Vec<PathBuf>,
    /// Fail over without recovering unreplicated entries from the members at --primary-endpoints.
    #[arg(long)]
    accept_loss: bool,
    /// Fail over although clients may have begun to watch the standby after the primary was lost.
    /// Their watches are not cancelled, so restart them afterwards.
    #[arg(long, conflicts_with = "abort")]
    accept_watches: bool,
    /// Make a cluster the primary with its current data, and copy nothing: when the roles are
    /// undecided, or the new primary was lost before the old one rejoined.
    #[arg(long, conflicts_with_all = ["abort", "all_streams", "data_dir", "hold"])]
    as_is: bool,
    #[command(flatten)]
    common: Common,
    #[command(flatten)]
    fence: FenceArgs,
    #[command(flatten)]
    archive: ArchiveUrl,
}

/// Options of `switch`.
#[derive(Debug, clap::Args)]
pub struct Switch {
    /// Continue although some clients could not use the standby or could stay on the primary
    /// unnoticed, the primary has v2 keys, or etcd-syncer could not replicate from the standby's
    /// etcd version.
    #[arg(long)]
    force: bool,
    /// Continue although keys get a lower version, an earlier create revision or another order,
    /// because the standby is not an exact copy.
    #[arg(long, conflicts_with = "abort")]
    accept_inexact_keys: bool,
    #[command(flatten)]
    common: Common,
    #[command(flatten)]
    unchecked_auth: UncheckedAuth,
}

/// The options that a configuration file can have.
#[derive(Debug, clap::Args)]
struct FileOptions {
    #[command(flatten)]
    run: RunArgs,
    #[command(flatten)]
    hook: HookArgs,
    #[command(flatten)]
    fence: FenceArgs,
}

impl Common {
    fn connections(&self, clusters: &Clusters, file: Option<ConfigFile>) -> Connections {
        Connections { config: file, is_for_all_streams: self.all_streams, ..clusters.connections() }
    }

    fn direction(&self) -> Wanted<'_> {
        self.to.or(if self.abort { Wanted::ToStandbyOfMove } else { Wanted::Missing })
    }
}

impl Promote {
    pub fn direction(&self) -> Wanted<'_> {
        self.common.direction()
    }
}

impl Switch {
    pub fn direction(&self) -> Wanted<'_> {
        self.common.direction()
    }
}

/// The part of `drill` that rehearses a failover. It prints its steps.
pub async fn drill(
    standby: ClusterConfig,
    stream: String,
    workplace: &Workplace,
    is_verbose: bool,
) -> Result<PromotionReport, Fatal> {
    let options = Clusters { force: true, ..Clusters::of_standby(standby, stream) };
    let show = printer(is_verbose, &options.connections());
    log_if_slow("running the drill", Box::pin(crate::drill::drill(&options, workplace, show))).await
}

pub fn promote(
    args: Promote,
    sources: &Sources,
    connections: &mut Connections,
) -> Result<Exit, Fatal> {
    if args.common.standby.endpoints().is_empty() && args.archive.is_given() {
        return Err(fatal![
            Cause::Usage,
            "there is no standby to promote, because --standby-endpoints is missing",
            hint = "if you have only a backup, restore the cluster from the archive (runbook \
                    restore.md)"
        ]);
    }
    let mut options = Clusters {
        recovery: RecoveryOptions {
            data_dirs: args.data_dir,
            accepts_loss: args.accept_loss,
            archive: Some(args.archive).filter(ArchiveUrl::is_given),
        },
        instance_data_dir: sources.data_dir.clone(),
        force: args.force,
        ..options(&args.common)?
    };
    options.handover.fencing = args.fence.fencing();
    options.handover.unchecked_auth = args.fence.unchecked_auth;
    options.handover.accepts_watches = args.accept_watches;
    *connections = args.common.connections(&options, sources.config_file.clone());
    connections.fence_primary = options.handover.fencing.setting();
    if args.as_is {
        return as_is::main(&args.common.dialogue, options, sources, connections);
    }
    run(
        &args.common,
        options,
        connections,
        MoveKind::Failover,
        sources.settings::<Promote, FileOptions>(),
    )
}

pub fn switch(
    args: Switch,
    sources: &Sources,
    connections: &mut Connections,
) -> Result<Exit, Fatal> {
    let mut options = Clusters { force: true, ..options(&args.common)? };
    options.handover.forces_switchover = args.force;
    options.handover.unchecked_auth = args.unchecked_auth;
    options.handover.are_numbers_unused = args.accept_inexact_keys;
    *connections = args.common.connections(&options, sources.config_file.clone());
    run(
        &args.common,
        options,
        connections,
        MoveKind::Switchover,
        sources.settings::<Switch, FileOptions>(),
    )
}

fn options(args: &Common) -> Result<Clusters, Fatal> {
    let standby = args.standby.clone().check()?;
    Ok(Clusters {
        primary: args.primary.clone().check(args.standby.min_version())?,
        handover: Handover {
            on_open: args.hook.hook(),
            application_endpoint: args.hook.application_endpoint(),
            are_clients_stopped: args.clients_stopped,
            are_clients_reconfigured: args.clients_reconfigured,
            ..Handover::default()
        },
        ..Clusters::of_standby(standby, args.stream.name.clone())
    })
}
