//! `etcd-syncer allow-deletions`: releases the deletions that a ZooKeeper stream is holding back.

use etcd_syncer_base::exit::{Exit, Fatal};
use etcd_syncer_base::text::message;
use etcd_syncer_command::console::{confirm, output};
use etcd_syncer_config::{StandbyArgs, StreamName};
use etcd_syncer_net::client::{Role, log_if_slow};
use etcd_syncer_source::zookeeper::operator_requests::{Request, describe, no_stream, scope_of};

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(flatten)]
    standby: StandbyArgs,
    #[command(flatten)]
    stream: StreamName,
    /// Do not prompt for confirmation.
    #[arg(long)]
    yes: bool,
}

pub(super) fn main(args: Args) -> Result<Exit, Fatal> {
    let standby = args.standby.check()?.with_promoted_fallback();
    let runtime = etcd_syncer_command::runtime()?;
    let stream = &args.stream.name;
    let standby = runtime.block_on(log_if_slow("connecting", standby.connect(Role::STANDBY)))?;
    runtime.block_on(scope_of(&standby, stream))?.ok_or_else(no_stream)?;
    if !args.yes {
        let state = runtime.block_on(describe(&standby, stream))?;
        let question = format!("{state}.\nDelete every key whose node is missing?");
        confirm::confirm(&question, message!["nothing was changed; ", state])?;
    }
    output::print_wrapped(&runtime.block_on(async {
        let stop = etcd_syncer_command::console::unix_signals::stop_on_signals(async {})?;
        Request::AllowDeletions.send(&standby, stream, &stop).await
    })?)?;
    Ok(Exit::Ok)
}
