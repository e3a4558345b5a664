//! The arguments and the dialogue of `etcd-syncer remove`.

use std::io::{self, Write};

use etcd_syncer_base::command_hints::Connections;
use etcd_syncer_base::exit::{Exit, Fatal};
use etcd_syncer_base::text::Escape as _;
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_command::console::confirm::confirm;
use etcd_syncer_command::console::output::{self, output_error};
use etcd_syncer_config::{PrimaryArgs, StandbyArgs, StreamName, advertised_url};
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_net::client::log_if_slow;
use itertools::Itertools as _;

use super::summary::{self, row};
use crate::Clusters;
use crate::remove::{Plan, Removal};

/// Options of `remove`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Continue although the other site has clients or cannot be read, or user root may lack a
    /// password.
    #[arg(long)]
    force: bool,
    /// Remove all streams of the cluster, instead of --stream.
    #[arg(long)]
    all_streams: bool,
    /// Peer URL with which the learner was added.
    #[arg(
        long,
        env = "ETCD_SYNCER_ADVERTISE_PEER_URL",
        value_parser = advertised_url,
        value_name = "URL"
    )]
    advertise_peer_url: Option<String>,
    /// Run the checks, but change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Do not prompt for confirmation.
    #[arg(long)]
    yes: bool,
    /// Print the report as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    standby: StandbyArgs,
    #[command(flatten)]
    primary: PrimaryArgs,
    #[command(flatten)]
    stream: StreamName,
}

#[derive(serde::Serialize)]
struct Report<'a> {
    #[serde(flatten)]
    plan: &'a Plan,
    changed: bool,
}

pub fn main(args: Args, connections: &mut Connections) -> Result<Exit, Fatal> {
    let clusters = Clusters {
        primary: args.primary.check(args.standby.min_version())?,
        force: args.force,
        ..Clusters::of_standby(args.standby.check()?, args.stream.name)
    };
    *connections = clusters.connections();
    let cluster = connections.standby.host().unwrap_or_default();
    let print_unchanged = |plan: &Plan, reason: &str| {
        let text = |_: &Report<'_>, out: &mut Vec<u8>| write!(out, "{reason} Nothing was changed.");
        output::print(&Report { plan, changed: false }, args.json, text).map(|()| Exit::Ok)
    };
    let runtime = etcd_syncer_command::runtime()?;
    let checking = Removal::check(&clusters, args.all_streams, args.advertise_peer_url.as_deref());
    let checking = log_if_slow("looking for clients on the old primary", Box::pin(checking));
    let Some(mut removal) = runtime.block_on(checking)? else {
        let user = clusters.standby.user.in_quotes();
        let reason = format!("{cluster} has no user {user}, which a removal deletes last.");
        return print_unchanged(&Plan::default(), &reason);
    };
    print_summary(&removal.plan, connections).map_err(output_error)?;
    if removal.plan.is_empty() {
        if !args.dry_run {
            runtime.block_on(removal.announce())?;
        }
        return print_unchanged(
            &removal.plan,
            &format!("There is nothing to remove from {cluster}."),
        );
    }
    if args.dry_run {
        return print_unchanged(&removal.plan, "This was a dry run.");
    }
    if !args.yes {
        let question = format!("Permanently remove etcd-syncer from {cluster}?");
        confirm(&question, "nothing was removed")?;
    }
    runtime.block_on(log_if_slow("removing etcd-syncer", Box::pin(removal.execute())))?;
    let report = Report { plan: &removal.plan, changed: true };
    output::print(&report, args.json, |report, out| print_result(report.plan, connections, out))?;
    Ok(Exit::Ok)
}

fn print_summary(plan: &Plan, connections: &Connections) -> io::Result<()> {
    let mut text = Vec::new();
    if let Some(learner) = &plan.learner {
        let urls = learner.peer_urls.join(",");
        row(&mut text, "Learner", format!("{} with {}", learner.member, urls.escaped()))?;
    }
    if plan.keys > 0 {
        let keys = pluralize(plan.keys, "key");
        row(&mut text, "Metadata", format!("{keys} under {}", reserved::PREFIX))?;
    }
    if !plan.users.is_empty() {
        row(&mut text, "Users", plan.users.iter().map(|user| user.in_quotes()).join(", "))?;
    }
    for warning in &plan.warnings {
        let warning = warning.clone().map_commands(|command| connections.connect(command));
        writeln!(text, "WARNING: {}", warning.with_hint_lines())?;
    }
    summary::show(&String::from_utf8_lossy(&text))
}

fn print_result(plan: &Plan, connections: &Connections, out: &mut impl Write) -> io::Result<()> {
    let cluster = connections.standby.host().unwrap_or_default();
    writeln!(out, "\nRemoved etcd-syncer from {cluster}.\nNext steps:")?;
    writeln!(out, "- stop each instance of etcd-syncer, and disable its service")?;
    writeln!(out, "- give each router a fixed route, because it has no roles to follow now")?;
    if plan.retires_other {
        let other = connections.primary.host().unwrap_or_else(|| "the old primary".to_owned());
        writeln!(out, "- stop the members of {other}, which still serve stale reads")?;
    }
    Ok(())
}
