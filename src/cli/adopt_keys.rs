//! `etcd-syncer adopt-keys`: decides who owns the keys in a shared stream's scope, if that is
//! unknown after a move.

use std::io::{self, Write};
use std::time::Duration;

use etcd_syncer_base::command_hints::Connections;
use etcd_syncer_base::exit::{Cause, Exit, Fatal, fatal};
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_base::text::{Escape as _, message};
use etcd_syncer_command::{confirm, output};
use etcd_syncer_config::{StandbyArgs, StreamName};
use etcd_syncer_model::ledger::OwnershipRecord;
use etcd_syncer_net::client::{Cluster, RetryTimer, Role, log_if_slow};
use etcd_syncer_replica::standby::lock_lease_id;
use etcd_syncer_replica::{
    StoredOwnership, UnclaimedKey, decide_ownership, find_checkpoint, unclaimed_keys,
};

const ADOPTED_WITHIN: Duration = Duration::from_secs(60);

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(flatten)]
    standby: StandbyArgs,
    #[command(flatten)]
    stream: StreamName,
    /// Adopt no key: they all belong to applications, and the stream leaves them unchanged.
    #[arg(long)]
    none: bool,
    /// Do not prompt for confirmation.
    #[arg(long)]
    yes: bool,
}

/// The keys about which the operator decides.
struct Undecided {
    stored: StoredOwnership,
    until: i64,
    keys: Vec<UnclaimedKey>,
}

pub(super) fn main(args: Args, connections: &mut Connections) -> Result<Exit, Fatal> {
    let config = args.standby.check()?.with_promoted_fallback();
    let stream = &args.stream.name;
    *connections = config.connections(None, stream);
    let runtime = etcd_syncer_command::runtime()?;
    let cluster = runtime.block_on(log_if_slow("connecting", config.connect(Role::STANDBY)))?;
    let reading = log_if_slow("listing the keys", read_undecided(&cluster, stream));
    let Some(undecided) = runtime.block_on(reading)? else {
        output::print_wrapped(&message!["stream {stream:?} has no keys left to decide about"])?;
        return Ok(Exit::Ok);
    };
    output::ignore_broken_pipe(print_keys(&undecided.keys, args.none, &mut io::stdout()))?;
    let keys = pluralize(undecided.keys.len(), "key");
    let (question, decision) = if args.none {
        (format!("Leave {keys} to applications?"), OwnershipRecord::Settled)
    } else {
        let until = undecided.until;
        (format!("Give {keys} to stream {stream:?}?"), OwnershipRecord::Adopting { until })
    };
    if !args.yes {
        confirm::confirm(&question, "nothing was changed")?;
    }
    // An instance that has seen the decision releases its lock for a moment.
    let lock = runtime.block_on(cluster.describe_leases(&[lock_lease_id(stream)]))?;
    if !runtime.block_on(decide_ownership(&cluster, stream, undecided.stored, decision))? {
        return Err(fatal![
            Cause::Failed,
            "the stream's ownership record has changed since the keys were listed",
            hint = "run this command again"
        ]);
    }
    let result = if args.none {
        message!["left {keys} to applications"]
    } else if lock.iter().any(Option::is_some) {
        runtime.block_on(wait_for_adoption(&cluster, stream))?;
        message!["stream {stream:?} has adopted the keys"]
    } else {
        message!["no instance is running: stream {stream:?} adopts the keys at its next start"]
    };
    output::print_wrapped(&result)?;
    Ok(Exit::Ok)
}

async fn read_undecided(cluster: &Cluster, stream: &str) -> Result<Option<Undecided>, Fatal> {
    let Some(checkpoint) = find_checkpoint(cluster, stream).await? else {
        return Err(fatal![
            Cause::Failed,
            "the cluster has no stream {stream:?}",
            hint = "start the stream there first, or specify it with --stream"
        ]);
    };
    let Some(stored) = StoredOwnership::read(cluster, stream).await? else {
        return Ok(None);
    };
    let until = match stored.record {
        OwnershipRecord::Undecided { until } => until,
        OwnershipRecord::Adopting { .. } | OwnershipRecord::Settled => return Ok(None),
        OwnershipRecord::Inheriting { .. } => {
            return Err(fatal![
                Cause::Failed,
                "stream {stream:?} has not finished taking over the keys that it owned before",
                hint = "start it, and see whether its status asks for this command"
            ]);
        }
    };
    let keys = unclaimed_keys(cluster, stream, &checkpoint.checked_scope()?, until).await?;
    Ok(Some(Undecided { stored, until, keys }))
}

/// Lists the keys that the stream would delete last, where the prompt follows.
fn print_keys(keys: &[UnclaimedKey], keeps_all: bool, out: &mut impl Write) -> io::Result<()> {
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

async fn wait_for_adoption(cluster: &Cluster, stream: &str) -> Result<(), Fatal> {
    let mut wait = RetryTimer::new(ADOPTED_WITHIN);
    loop {
        let stored = StoredOwnership::read(cluster, stream).await?;
        if stored.is_some_and(|stored| stored.record == OwnershipRecord::Settled) {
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
