//! The arguments, prompt and output of `etcd-syncer rejoin`.

use std::io::{self, Write};
use std::path::PathBuf;

use etcd_syncer_base::command_hints::Connections;
use etcd_syncer_base::exit::{Cause, Exit, Fatal, fatal};
use etcd_syncer_base::text::Command;
use etcd_syncer_command::confirm::confirm;
use etcd_syncer_command::output;
use etcd_syncer_command::sites::direction::SiteArgument;
use etcd_syncer_config::RunArgs;

use super::progress::printer;
use super::{Dialogue, learner, switch_back};
use crate::rejoin::{Rejoin, RejoinOptions, RejoinReport};

const OTHER_INSTANCES: &str = "Neither site lists the peer URLs of other instances. If other hosts \
                               run one, run this on each:";

/// Options of `rejoin`: those of `run`, and what to do.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("overwritten").args(["site", "to"]).required(true))]
pub struct Args {
    #[command(flatten)]
    pub site: SiteArgument,
    /// Continue although clients still use the site, or cannot be ruled out. They lose their locks
    /// and writes.
    #[arg(long)]
    force: bool,
    /// Directory for a temporary snapshot of the primary, and for the site's unreplicated writes.
    #[arg(long, value_name = "DIR", default_value = ".")]
    dir: PathBuf,
    #[command(flatten)]
    dialogue: Dialogue,
    #[command(flatten)]
    run: RunArgs,
}

pub fn main(args: Args, connections: &mut Connections) -> Result<Exit, Fatal> {
    let config = args.run.check()?;
    let Some((standby, primary)) = config.standby.clone().zip(config.primary.clone()) else {
        return Err(fatal![Cause::Usage, "a site has no endpoints"]);
    };
    let mut options = RejoinOptions::new(standby, primary, config.replica.stream.clone(), args.dir);
    options.force = args.force;
    options.scope = config.replica.scope.prefixes().clone();
    *connections = config.connections();
    options.learner = learner::configured(config);
    options.starts_replication = true;
    rejoin(options, &args.dialogue, connections)
}

fn rejoin(
    options: RejoinOptions,
    args: &Dialogue,
    connections: &Connections,
) -> Result<Exit, Fatal> {
    let runtime = etcd_syncer_command::runtime()?;
    let plan = runtime.block_on(Rejoin::check(options, false))?;
    if !switch_back::confirm_plan(&plan, args, false, connections)? {
        return Ok(Exit::Ok);
    }
    if !args.yes && !plan.has_work() {
        confirm(
            "Attach the standby, and start replication?",
            "rejoin cancelled: nothing was changed",
        )?;
    }
    let mut reports = runtime.block_on(plan.execute(printer(args.verbose, connections)))?;
    let report = reports.pop().unwrap_or_default();
    output::print(&report, args.json, |report, out| print(report, connections, out))?;
    Ok(Exit::Ok)
}

fn print(report: &RejoinReport, connections: &Connections, out: &mut impl Write) -> io::Result<()> {
    switch_back::print(report, connections, out)?;
    if report.may_lack_instances {
        let attach = connections.complete(&Command::syncer("attach"));
        writeln!(out, "{OTHER_INSTANCES} {attach}")?;
    }
    if report.is_replicating == Some(true) {
        writeln!(out, "Replication is running.")
    } else {
        writeln!(
            out,
            "WARNING: NO INSTANCE REPLICATES YET. Start the service, or check its status."
        )
    }
}
