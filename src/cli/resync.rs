//! The arguments and output of `etcd-syncer resync`, which makes a stream start again from a
//! snapshot.

use std::io::{self, IsTerminal as _};

use etcd_syncer_base::command_hints::{ConfigFile, Connections};
use etcd_syncer_base::exit::{Cause, Exit, Fatal};
use etcd_syncer_command::confirm::confirm;
use etcd_syncer_command::output::print_wrapped;
use etcd_syncer_config::{StandbyArgs, StreamName};
use etcd_syncer_net::client::log_if_slow;
use etcd_syncer_replica::resync::{self, ResyncError};
use etcd_syncer_replica::standby::Failure;

/// Options of `resync`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(flatten)]
    standby: StandbyArgs,
    #[command(flatten)]
    stream: StreamName,
    /// Do not prompt for confirmation. Without a terminal, there is no prompt.
    #[arg(long)]
    yes: bool,
}

pub(super) fn main(
    args: Args,
    file: Option<ConfigFile>,
    connections: &mut Connections,
) -> Result<Exit, Fatal> {
    let standby = args.standby.check()?;
    *connections = standby.connections(None, &args.stream.name);
    connections.config = file;
    // Scripts of earlier releases run without a terminal and without --yes.
    if !args.yes && io::stdin().is_terminal() {
        let stream = &args.stream.name;
        let host = standby.connection_flags.host();
        let question = format!(
            "A resync leaves a gap in the archive, if there is one, and the next switchover may \
             cancel idle watches.\nOverwrite stream {stream:?} of the standby at {} with a \
             snapshot of the primary?",
            host.unwrap_or_default()
        );
        confirm(&question, "resync cancelled: nothing was changed")?;
    }
    let request = resync::resync(standby.open(), &args.stream.name);
    let checkpoint = etcd_syncer_command::runtime()?
        .block_on(log_if_slow("marking the stream for a resync", request))
        .map_err(|error| Fatal::new(cause(&error), error))?;
    let snapshot_advice = if checkpoint.source.traits().waits_for_snapshots {
        "\nThe instance fetches the snapshot if it has the primary's endpoints and a login with \
         role root. Otherwise it waits for the leader to send one, and its status says how to \
         hasten that."
    } else {
        ""
    };
    let instance_advice = if standby.topology().keeps_service_running {
        "A running instance of this stream resumes by itself."
    } else {
        "A halted instance of this stream resumes by itself. An instance that is replicating now \
         exits with code 18: restart it."
    };
    let text = format!(
        "Stream {:?} was at index {}, revision {}. It will restart from a snapshot of the \
         primary, and only the differences will be written. Until then, the standby can still \
         be promoted with its current data.\n{instance_advice}{snapshot_advice}",
        args.stream.name, checkpoint.index, checkpoint.revision,
    );
    print_wrapped(&text)?;
    Ok(Exit::Ok)
}

fn cause(error: &ResyncError) -> Cause {
    match error {
        ResyncError::Standby(Failure::Refused(_)) => Cause::StandbyRefuses,
        ResyncError::Standby(_)
        | ResyncError::NoStream(_)
        | ResyncError::Promoted(_)
        | ResyncError::Busy(_) => Cause::Failed,
        ResyncError::NoSnapshots(_) => Cause::Usage,
        ResyncError::Unreadable { .. } => Cause::ForeignCheckpoint,
    }
}
