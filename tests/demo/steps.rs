//! The demo's steps, from starting the clusters to the switchover.

use std::time::Duration;

use anyhow::{Result, bail};

use crate::clients::{Clients, LEASE_TTL, LOCK, ORDERS};
use crate::commands::{CONFIG_VARIABLE, Commands};
use crate::harness::{
    Archive, Cluster, STREAM, Syncer, SyncerBuilder, Version, Workload, clusters, eventually,
    wait_in_sync,
};
use crate::screen::Screen;
use crate::{Args, load, switchover};

const READY_WITHIN: Duration = Duration::from_secs(60);

pub(crate) async fn run(args: &Args) -> Result<()> {
    let screen = &mut Screen::new();
    let (version, binaries) = Version::choose(args.etcd.as_deref()).await?;
    screen.say(format!(
        "This demo replicates one etcd cluster (the primary) to another (the standby), then moves \
         a client\nthat holds a lock and a watch. It runs etcd {} on this machine, in temporary \
         directories,\nwith fsync off. This build is not optimised: use `make bench` to measure \
         speed.",
        binaries.version
    ));
    let members = usize::from(args.standby_members);
    screen.say(format!(
        "\n1. Start a primary of 3 members and a standby of {members}, and write etcd-syncer's \
         configuration file."
    ));
    let cluster = |members| Cluster::builder(version).members(members);
    let (mut primary, mut standby) =
        clusters(cluster(3).with_reconfig_check(), cluster(members)).await?;
    let builder = Syncer::builder(&primary, &standby)?;
    let archive = Archive::in_directory()?;
    let config = config(&primary, &standby, &builder, &archive);
    screen.quote(&config);
    let commands = Commands::new(&config)?;
    seed(screen, &commands, &primary, &mut standby).await?;
    let mut syncer = replicate(screen, &commands, &primary, builder).await?;
    let clients = start_clients(screen, &primary).await?;
    load::run(
        screen,
        Duration::from_secs(args.seconds),
        &mut primary,
        &syncer,
    )
    .await?;
    screen.say("\n6. Check the replication status, and compare every key of the two clusters.");
    // `status` exits with 1 while a busy machine keeps the standby from being in sync.
    let status = async || commands.run("status").await;
    let status = eventually("the standby is in sync", READY_WITHIN, status).await?;
    screen.say("   $ etcd-syncer status");
    screen.quote(&status);
    commands.show(screen, "check").await?;
    Box::pin(crate::undo::run(screen, &commands, &primary, &mut syncer)).await?;
    if let Err(error) = Box::pin(switchover::run(screen, &commands, &clients, &standby)).await {
        // The log reports merged revisions, after which a watch can be cancelled or repeat a key.
        bail!("{error:#}\n\netcd-syncer's log:\n{}", syncer.log()?);
    }
    screen.say(
        "\nThis was a switchover, which needs a healthy primary. If the primary is lost, you fail \
         over with\n`etcd-syncer promote`: the latest writes may be lost, and clients must \
         re-list and restart their\nwatches. To try a failover and a failback, follow \
         docs/tutorial.md.\n\nSuccess: the worker kept its watch and its lock, and no \
         acknowledged write was lost.",
    );
    Ok(())
}

fn config(
    primary: &Cluster,
    standby: &Cluster,
    builder: &SyncerBuilder,
    archive: &Archive,
) -> String {
    let settings = [
        ("stream", STREAM.to_owned()),
        ("primary-endpoints", primary.endpoints()),
        ("primary-peer-urls", primary.peer_urls().join(",")),
        ("standby-endpoints", standby.endpoints()),
        ("standby-peer-urls", standby.peer_urls().join(",")),
        ("listen-peer-url", builder.listen_url()),
        ("advertise-peer-url", builder.peer_url()),
        ("listen-status", builder.status_address()),
        ("archive", archive.url.clone()),
        // With the default, a busy machine could merge revisions, which cancels older watches.
        ("exact-replay-max", "30s".to_owned()),
    ];
    let lines = settings.map(|(name, value)| format!("{name}: {value}\n"));
    lines.concat()
}

async fn seed(
    screen: &mut Screen,
    commands: &Commands,
    primary: &Cluster,
    standby: &mut Cluster,
) -> Result<()> {
    screen.say(
        "\n2. Seed the standby with a copy of the primary's database. Both then have the same \
         revision\n   numbers, which watches and locks depend on.\n   $ etcd-syncer seed seed.db",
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
        seeded = commands.run("seed seed.db") => seeded?,
        () = writes => bail!("the primary rejected a write"),
    };
    standby.restore(&commands.path("seed.db")).await?;
    screen.say("   Restored the standby from seed.db with etcd's `snapshot restore`.");
    Ok(())
}

async fn replicate(
    screen: &mut Screen,
    commands: &Commands,
    primary: &Cluster,
    builder: SyncerBuilder,
) -> Result<Syncer> {
    screen.say(
        "\n3. Add etcd-syncer to the primary as a learner, a member that receives the raft log but \
         does not\n   vote. Then start replication.\n   $ etcd-syncer attach --yes",
    );
    // etcd rejects a new member until all members have been connected for 5 seconds.
    let attach = async || commands.run("attach --yes").await;
    eventually("the learner is added", READY_WITHIN, attach).await?;
    screen.say("   $ etcd-syncer run &");
    let mut syncer = builder.env(CONFIG_VARIABLE, commands.config()).spawn()?;
    wait_in_sync(&mut syncer, primary).await?;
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
