//! The arguments and the sequence of `etcd-syncer rejoin`: the data, the learner, and the roles.

use std::io::Write as _;
use std::path::PathBuf;

use etcd_syncer_attach::cli::for_failback;
use etcd_syncer_base::command_hints::Connections;
use etcd_syncer_base::etcd::url::canonical;
use etcd_syncer_base::exit::{Cause, Exit, Fatal};
use etcd_syncer_base::text::Command;
use etcd_syncer_command::confirm::confirm;
use etcd_syncer_command::output;
use etcd_syncer_config::{Config, RunArgs};
use etcd_syncer_net::client::{Role, log_if_slow};

use super::progress::printer;
use super::{Dialogue, switch_back};
use crate::rejoin::{Rejoin, RejoinOptions, RejoinReport};

const OTHER_INSTANCES: &str = "Neither site lists the peer URLs of other instances. If other hosts \
                               run one, run this on each:";

/// Options of `rejoin`: those of `run`, and what to do.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The site to overwrite. Writes that only this site has are listed and saved first.
    #[arg(value_name = "SITE")]
    pub site: String,
    /// Continue although clients still renew leases on the site. They lose their locks.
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

#[derive(serde::Serialize)]
struct Report {
    #[serde(flatten)]
    rejoined: RejoinReport,
    is_replicating: bool,
}

pub fn main(args: Args, connections: &mut Connections) -> Result<Exit, Fatal> {
    let config = args.run.check()?;
    let Some((standby, primary)) = config.standby.clone().zip(config.primary.clone()) else {
        return Err(Fatal::new(Cause::Usage, "a site has no endpoints"));
    };
    let mut options = RejoinOptions::new(standby, primary, config.replica.stream.clone(), args.dir);
    options.force = args.force;
    options.scope = config.replica.scope.prefixes().clone();
    *connections = config.connections();
    rejoin(&options, &config, &args.dialogue)
}

fn rejoin(options: &RejoinOptions, config: &Config, args: &Dialogue) -> Result<Exit, Fatal> {
    let runtime = etcd_syncer_command::runtime()?;
    let connections = config.connections();
    let plan = runtime.block_on(Rejoin::check(options.clone(), false))?;
    if plan.has_work() {
        // The site is no standby yet, so only the primary is checked.
        let of_primary = Config {
            standby: None,
            ..config.clone()
        };
        runtime.block_on(for_failback(of_primary, &[], true))?;
    }
    if !switch_back::confirm_plan(&plan, args, false, &connections)? {
        return Ok(Exit::Ok);
    }
    if !args.yes && !plan.has_work() {
        confirm(
            "Attach the standby, and start replication?",
            "rejoin cancelled: nothing was changed",
        )?;
    }
    let rejoined = runtime
        .block_on(plan.execute(printer(args.verbose, &connections)))?
        .pop()
        .unwrap_or_default();
    let mut knows_all_instances = true;
    let result = runtime.block_on(async {
        knows_all_instances = move_learner(options, config).await?;
        log_if_slow("ending the guard", options.finish(&rejoined)).await?;
        log_if_slow(
            "waiting for an instance to replicate",
            options.wait_for_instance(),
        )
        .await
    });
    let is_replicating =
        result.map_err(|error| error.with_hint("to continue, run this command again"))?;
    output::print(
        &Report {
            rejoined,
            is_replicating,
        },
        args.json,
        |report, out| {
            switch_back::print(&report.rejoined, &connections, out)?;
            if !knows_all_instances {
                let attach = connections.complete(&Command::syncer("attach"));
                writeln!(out, "{OTHER_INSTANCES} {attach}")?;
            }
            if is_replicating {
                writeln!(out, "Replication is running.")
            } else {
                writeln!(
                    out,
                    "WARNING: NO INSTANCE REPLICATES YET. Start the service, or check its status."
                )
            }
        },
    )?;
    Ok(Exit::Ok)
}

/// The old learner is removed last, because it lists the URLs of all instances. A rebuilt site has
/// none, but the promotion has recorded the instances too. Returns false if no list was found.
async fn move_learner(options: &RejoinOptions, config: &Config) -> Result<bool, Fatal> {
    let Some(peers) = config.source.learner() else {
        return Ok(true);
    };
    let standby = options.standby.connect(Role::STANDBY).await?;
    let members = standby.member_list().await?;
    let recorded = options.recorded_instances().await?;
    let old = members.iter().find(|member| {
        let mut urls = peers.learner_urls.iter().chain(&recorded);
        member.is_learner && urls.any(|url| member.has_peer_url(url))
    });
    let urls = old.map_or(&recorded, |old| &old.peer_urls);
    // A list without this instance is from before the instances were moved.
    let is_current = urls
        .iter()
        .any(|url| peers.learner_urls.contains(&canonical(url)));
    let urls = if is_current { &urls[..] } else { &[] };
    for_failback(config.clone(), urls, false).await?;
    if let Some(old) = old {
        standby.remove_member(old.id).await?;
    }
    if is_current && (old.is_some() || urls.len() > 1) {
        return Ok(true);
    }
    // The primary may have kept its learner, as when only the standby was lost.
    let primary = options.primary.connect(Role::PRIMARY).await?;
    Ok(primary.member_list().await?.iter().any(|member| {
        let mut urls = peers.learner_urls.iter();
        member.peer_urls.len() > 1 && urls.any(|url| member.has_peer_url(url))
    }))
}
