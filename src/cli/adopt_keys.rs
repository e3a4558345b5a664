//! `etcd-syncer adopt-keys`: decides about the keys without an owner in a shared stream's scope.

use std::io::{self, Write};
use std::time::Duration;

use etcd_syncer_base::command_hints::Connections;
use etcd_syncer_base::exit::{Cause, Exit, Fatal, fatal};
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_base::text::{Escape as _, message};
use etcd_syncer_command::console::{confirm, output};
use etcd_syncer_config::{StandbyArgs, StreamName};
use etcd_syncer_model::ledger::KeyDecision;
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_net::client::{RetryTimer, Role, log_if_slow};
use etcd_syncer_replica::standby::{EtcdStandby, lock_lease_id};
use etcd_syncer_replica::{OwnerlessKeys, UnclaimedKey, find_checkpoint};

const ADOPTED_WITHIN: Duration = Duration::from_secs(60);

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(flatten)]
    standby: StandbyArgs,
    #[command(flatten)]
    stream: StreamName,
    /// Adopt no key: the stream leaves them all unchanged.
    #[arg(long)]
    none: bool,
    /// Do not prompt for confirmation.
    #[arg(long)]
    yes: bool,
}

pub(super) fn main(args: Args, connections: &mut Connections) -> Result<Exit, Fatal> {
    let config = args.standby.check()?.with_promoted_fallback();
    let stream = &args.stream.name;
    *connections = config.connections(None, stream);
    let runtime = etcd_syncer_command::runtime()?;
    let cluster = runtime.block_on(log_if_slow("connecting", config.connect(Role::STANDBY)))?;
    let mut standby = EtcdStandby::new(cluster);
    let scope = runtime.block_on(read_scope(&standby, stream))?;
    let reading = log_if_slow("listing the keys", read_ownerless(&mut standby, stream, &scope));
    let Some(ownerless) = runtime.block_on(reading)? else {
        output::print_wrapped(&message!["stream {stream:?} has no keys left to decide about"])?;
        return Ok(Exit::Ok);
    };
    output::ignore_broken_pipe(print_ownerless(&ownerless, args.none, &mut io::stdout()))?;
    let keys = pluralize(ownerless.count(), "key");
    let (question, decision) = if args.none {
        (format!("Leave {keys} unchanged?"), KeyDecision::Settled)
    } else {
        (format!("Give {keys} to stream {stream:?}?"), KeyDecision::Adopting)
    };
    if !args.yes {
        confirm::confirm(&question, "nothing was changed")?;
    }
    // An instance that has seen the decision releases its lock for a moment.
    let is_running = runtime.block_on(standby.cluster().has_lease(lock_lease_id(stream)))?;
    if !runtime.block_on(ownerless.decide(standby.cluster(), stream, decision))? {
        return Err(fatal![
            Cause::Failed,
            "the streams' records have changed since the keys were listed",
            hint = "run this command again"
        ]);
    }
    let result = if args.none {
        message!["left {keys} unchanged"]
    } else if is_running {
        runtime.block_on(wait_for_adoption(&mut standby, stream, &scope))?;
        message!["stream {stream:?} has adopted the keys"]
    } else {
        message!["no instance is running: stream {stream:?} adopts the keys at its next start"]
    };
    output::print_wrapped(&result)?;
    Ok(Exit::Ok)
}

async fn read_scope(standby: &EtcdStandby, stream: &str) -> Result<Scope, Fatal> {
    let Some(checkpoint) = find_checkpoint(standby.cluster(), stream).await? else {
        return Err(fatal![
            Cause::Failed,
            "the cluster has no stream {stream:?}",
            hint = "start the stream there first, or specify it with --stream"
        ]);
    };
    checkpoint.checked_scope()
}

/// `None` if there is nothing to decide.
async fn read_ownerless(
    standby: &mut EtcdStandby,
    stream: &str,
    scope: &Scope,
) -> Result<Option<OwnerlessKeys>, Fatal> {
    if !scope.is_shared() {
        return Ok(None);
    }
    let ownerless = OwnerlessKeys::read(standby, stream, scope).await?;
    if ownerless.is_incomplete() {
        return Err(fatal![
            Cause::Failed,
            "stream {stream:?} has not established yet which keys have no owner",
            hint = "start it, and see whether its status asks for this command"
        ]);
    }
    Ok((ownerless.count() > 0 && !ownerless.is_adopting()).then_some(ownerless))
}

fn print_ownerless(
    ownerless: &OwnerlessKeys,
    keeps_all: bool,
    out: &mut impl Write,
) -> io::Result<()> {
    let mut keys = Vec::from_iter(&ownerless.unrecorded);
    for stopped in &ownerless.stopped {
        let count = pluralize(stopped.keys.len(), "key");
        let name = stopped.name.in_quotes();
        writeln!(out, "Stream {name} has no running instance for its {count}.")?;
        keys.extend(&stopped.keys);
    }
    print_keys(&keys, keeps_all, out)
}

/// Lists the keys that the stream would delete last, where the prompt follows.
fn print_keys(keys: &[&UnclaimedKey], keeps_all: bool, out: &mut impl Write) -> io::Result<()> {
    for is_in_source in [true, false] {
        let group = Vec::from_iter(keys.iter().filter(|key| key.is_in_source == is_in_source));
        if group.is_empty() {
            continue;
        }
        let count = pluralize(group.len(), "key");
        let fate = match (is_in_source, keeps_all) {
            (true, false) => "that the source has will follow the source",
            (true, true) => "that the source has will NOT follow the source",
            (false, false) => "that the stream has not received from its source WILL BE DELETED",
            (false, true) => "that the stream has not received from its source will be kept",
        };
        writeln!(out, "{count} {fate}:")?;
        for found in group {
            writeln!(out, "  {}", found.key.escaped())?;
        }
    }
    if !keeps_all {
        writeln!(
            out,
            "To leave one of them to an application, write it again before you confirm."
        )?;
    }
    Ok(())
}

async fn wait_for_adoption(
    standby: &mut EtcdStandby,
    stream: &str,
    scope: &Scope,
) -> Result<(), Fatal> {
    let mut wait = RetryTimer::new(ADOPTED_WITHIN);
    loop {
        if !OwnerlessKeys::read(standby, stream, scope).await?.is_adopting() {
            return Ok(());
        }
        let why = "it has not adopted the keys yet";
        if !wait.wait_for_retry("the active instance", &why).await {
            return Err(fatal![
                Cause::Failed,
                "the decision is stored, but the active instance has not adopted the keys yet",
                hint = "check `etcd-syncer status`"
            ]);
        }
    }
}
