//! The demo's steps, from starting the clusters to the round trip.

use std::time::Duration;

use anyhow::{Result, bail};
use etcd_syncer_harness::{
    Archive, Cluster, Process, Version, Workload, clusters, eventually, free_port,
};

use crate::clients::{Clients, LEASE_TTL, LOCK, ORDERS};
use crate::commands::Commands;
use crate::screen::Screen;
use crate::{Args, load, switchover};

const READY_WITHIN: Duration = Duration::from_secs(60);

pub(crate) async fn run(args: &Args) -> Result<()> {
    let screen = &mut Screen::new();
    let (version, binaries) = Version::choose(args.etcd.as_deref()).await?;
    screen.say(format!(
        "This demo replicates one etcd cluster (paris) to another (berlin), then moves a client \
         that holds\na lock and a watch there and back. It runs etcd {} on this machine, in \
         temporary directories,\nwith fsync off. This build is not optimised: use `make bench` to \
         measure speed.",
        binaries.version
    ));
    let members = usize::from(args.standby_members);
    screen.say(format!(
        "\n1. Start paris, the primary, with 3 members and berlin with {members}, and write the \
         configuration file."
    ));
    let cluster = |members| Cluster::builder(version).members(members);
    let (mut primary, mut standby) =
        clusters(cluster(3).with_reconfig_check(), cluster(members)).await?;
    let status_address = format!("127.0.0.1:{}", free_port()?);
    let archive = Archive::in_directory()?;
    let config = config(&primary, &standby, &status_address, &archive)?;
    screen.quote(&config);
    let commands = Commands::new(&config)?;
    seed(screen, &commands, &primary, &mut standby).await?;
    let syncer = replicate(screen, &commands).await?;
    let clients = start_clients(screen, &primary).await?;
    load::run(screen, Duration::from_secs(args.seconds), &mut primary, &status_address).await?;
    screen.say("\n6. Check the replication status, and compare every key of the two clusters.");
    let status = commands.wait_in_sync().await?;
    screen.say("   $ etcd-syncer status");
    screen.quote(&status);
    commands.show(screen, "check").await?;
    Box::pin(crate::undo::run(screen, &commands, &primary)).await?;
    let round_trip = switchover::run(screen, &commands, &clients, &primary, &standby);
    if let Err(error) = Box::pin(round_trip).await {
        // The log reports merged revisions, after which a watch can be cancelled or repeat a key.
        bail!("{error:#}\n\netcd-syncer's log:\n{}", syncer.log()?);
    }
    screen.say(
        "\nThese were switchovers, which need a healthy primary. If the primary is lost, you fail \
         over with\n`etcd-syncer promote`: the latest writes may be lost, and clients must \
         re-list and restart their\nwatches. To try a failover, follow \
         docs/start/tutorial.md.\n\nSuccess: the worker kept its watch and its lock, and no \
         acknowledged write was lost.",
    );
    Ok(())
}

fn config(
    paris: &Cluster,
    berlin: &Cluster,
    status_address: &str,
    archive: &Archive,
) -> Result<String> {
    let peer_url = format!("http://127.0.0.1:{}", free_port()?);
    let lines = [
        "sites:".to_owned(),
        format!("  paris:\n    endpoints: {}", paris.endpoints()),
        format!("  berlin:\n    endpoints: {}", berlin.endpoints()),
        format!("listen-peer-url: {peer_url}"),
        format!("advertise-peer-url: {peer_url}"),
        format!("listen-status: {status_address}"),
        format!("archive: {}", archive.url),
        // With the default, a busy machine could merge revisions, which cancels older watches.
        "exact-replay-max: 30s\n".to_owned(),
    ];
    Ok(lines.join("\n"))
}

async fn seed(
    screen: &mut Screen,
    commands: &Commands,
    primary: &Cluster,
    standby: &mut Cluster,
) -> Result<()> {
    screen.say(
        "\n2. Seed the standby with a copy of the primary's database. Both then have the same \
         revision\n   numbers, which watches and locks depend on.\n   $ etcd-syncer seed \
         --to berlin seed.db",
    );
    Workload::new(0).operations(200).run(primary).await?;
    // An etcd 3.4 primary must receive a write while `seed` runs.
    let mut client = primary.client().await?;
    let writes = async {
        while client.put("greeting", "hello", None).await.is_ok() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::select! {
        seeded = commands.run("seed --to berlin seed.db") => seeded?,
        () = writes => bail!("the primary rejected a write"),
    };
    standby.restore(&commands.path("seed.db")).await?;
    screen.say("   Restored the standby from seed.db with etcd's `snapshot restore`.");
    Ok(())
}

async fn replicate(screen: &mut Screen, commands: &Commands) -> Result<Process> {
    screen.say(
        "\n3. Add etcd-syncer to the primary as a learner, a member that receives the raft log but \
         does not\n   vote. Then start replication.\n   $ etcd-syncer attach --to berlin --yes",
    );
    // etcd rejects a new member until all members have been connected for 5 seconds.
    let attach = async || commands.run("attach --to berlin --yes").await;
    eventually("the learner is added", READY_WITHIN, attach).await?;
    screen.say("   $ etcd-syncer run &");
    let syncer = commands.start_instance()?;
    commands.wait_in_sync().await?;
    screen.say("   The standby is in sync.");
    Ok(syncer)
}

async fn start_clients(screen: &mut Screen, primary: &Cluster) -> Result<Clients> {
    screen.say(format!(
        "\n4. Start two clients on the primary. A producer keeps writing keys under {ORDERS}. A \
         worker\n   watches that prefix, and holds the lock {LOCK} with a {LEASE_TTL} s lease \
         that it keeps renewing."
    ));
    let clients = Clients::start(primary.client_endpoints()).await?;
    screen.say(format!(
        "   Lock   key {}, create revision {}, lease {:x}",
        clients.lock.key_str()?,
        clients.lock.create_revision(),
        clients.lock.lease()
    ));
    Ok(clients)
}
