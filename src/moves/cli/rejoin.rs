//! The arguments and the dialogue of `etcd-syncer rejoin`.

use std::io::{self, Write as _};
use std::path::PathBuf;

use etcd_syncer_base::command_hints::Connections;
use etcd_syncer_base::exit::{Cause, Exit, Fatal, fatal};
use etcd_syncer_command::console::confirm::confirm;
use etcd_syncer_command::console::output::{self, output_error};
use etcd_syncer_command::sites::direction::SiteArgument;
use etcd_syncer_config::{Config, FenceArgs, RunArgs};

use super::progress::printer;
use super::{Dialogue, learner, rejoin_text, summary};
use crate::rejoin::{Rejoin, RejoinOptions};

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
    #[command(flatten)]
    fence: FenceArgs,
}

pub fn main(args: Args, connections: &mut Connections) -> Result<Exit, Fatal> {
    let config = args.run.check()?;
    let Some((standby, primary)) = config.standby.clone().zip(config.primary.clone()) else {
        return Err(fatal![Cause::Usage, "a site has no endpoints"]);
    };
    let mut options = RejoinOptions::new(standby, primary, config.replica.stream.clone(), args.dir);
    options.force = args.force;
    options.unchecked_auth = args.fence.unchecked_auth;
    options.scope = config.replica.scope.prefixes().clone();
    *connections = config.connections();
    options.config = Some(Box::new(Config { fencing: args.fence.fencing(), ..config.clone() }));
    options.learner = learner::configured(config);
    rejoin(options, &args.dialogue, connections)
}

fn rejoin(
    options: RejoinOptions,
    args: &Dialogue,
    connections: &Connections,
) -> Result<Exit, Fatal> {
    let runtime = etcd_syncer_command::runtime()?;
    let plan = runtime.block_on(Rejoin::check(options))?;
    print_summary(&plan, args, connections).map_err(output_error)?;
    if args.dry_run {
        if args.json {
            let found = plan.findings();
            output::print_json(&serde_json::json!({
                "stream": found.stream,
                "lost_writes": found.lost_writes,
                "warnings": plan.warnings,
            }))?;
        }
        writeln!(io::stderr(), "Dry run: nothing was changed.").map_err(output_error)?;
        return Ok(Exit::Ok);
    }
    if !args.yes {
        let question = if plan.has_work() {
            let old = connections.standby.host().unwrap_or_default();
            let new = connections.primary.host().unwrap_or_default();
            format!("Overwrite the cluster at {old}, and make it the standby of {new}?")
        } else {
            "Attach the standby, and start replication?".to_owned()
        };
        confirm(&question, "rejoin cancelled: nothing was changed")?;
    }
    let report = runtime.block_on(plan.execute(printer(args.verbose, connections)))?;
    output::print(&report, args.json, |report, out| rejoin_text::print(report, connections, out))?;
    Ok(Exit::Ok)
}

fn print_summary(plan: &Rejoin, args: &Dialogue, connections: &Connections) -> io::Result<()> {
    let shown = if args.dry_run { usize::MAX } else { rejoin_text::SHOWN };
    let mut text = Vec::new();
    rejoin_text::describe(&plan.findings(), connections, shown, &mut text)?;
    for warning in &plan.warnings {
        writeln!(text, "WARNING: {warning}")?;
    }
    summary::show(&String::from_utf8_lossy(&text))
}
