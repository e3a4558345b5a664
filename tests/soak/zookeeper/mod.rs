//! Soak tests of the ZooKeeper source with a Dubbo registry: faults, lag and the initial copy.
//! `churn` generates the load, `dubbo` tests with Dubbo's own clients, and `two_sites` moves the
//! primary.

mod churn;
mod dubbo;
mod two_sites;

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use etcd_syncer_harness::zookeeper::{
    Kind, ZooKeeper, create, provider, stream, three_writers, wait_in_sync, wait_keys,
};
use etcd_syncer_harness::{Cluster, TcpProxy, Version};
use tokio::time::sleep;

use crate::settings::{load_duration, setting, sized};
use churn::Churn;

/// The length of the fault script. A tick is a second, unless `ETCD_SYNCER_TEST_SECONDS` is set.
const TICKS: usize = 600;
const CUT_EVERY: Duration = Duration::from_secs(5);

/// Uses fsync, because the test kills this cluster.
async fn durable_etcd() -> Result<Cluster> {
    Cluster::builder(Version::V3_6)
        .with_fsync()
        .extra_args(["--auto-compaction-retention=3m"])
        .start()
        .await
}

#[tokio::test]
async fn three_writers_share_a_prefix() -> Result<()> {
    let minutes = setting::<u64>("MINUTES", sized(3, 1))?;
    let seed = setting("SEED", fastrand::u64(..))?;
    let tally =
        Box::pin(three_writers(Version::V3_6, seed, Duration::from_secs(60 * minutes))).await?;
    println!("{minutes} minutes, seed {seed}: {tally:?}");
    Ok(())
}

#[tokio::test]
async fn no_provider_is_lost_in_ten_minutes_of_faults() -> Result<()> {
    let (mut zookeeper, mut etcd) =
        tokio::try_join!(ZooKeeper::start_with("3.9", 3, ""), durable_etcd())?;
    let mut relays = Vec::new();
    for address in &zookeeper.addresses {
        relays.push(TcpProxy::to(address).await?);
    }
    let servers: Vec<&str> = relays.iter().map(|relay| relay.address.as_str()).collect();
    let mut churn = Churn::register(&zookeeper).await?;
    let mut syncer = stream(&servers.join(","), &etcd)?.spawn()?;
    wait_in_sync(&mut syncer).await?;
    let client = etcd.client().await?;
    let mut cuts = 0;
    let period = load_duration(sized(600, 300))? / u32::try_from(TICKS)?;
    let ticks_per_cut = usize::try_from(CUT_EVERY.as_micros() / period.as_micros())?.max(1);
    let faults = async {
        let mut clock = tokio::time::interval(period);
        for tick in 0..TICKS {
            clock.tick().await;
            match tick {
                // Kill each server in turn, so that one of them is the leader.
                40 | 80 | 120 => drop(zookeeper.servers[tick / 40 - 1].kill()?),
                55 | 95 | 135 => zookeeper.respawn(tick / 40 - 1)?,
                200 => {
                    zookeeper.servers.iter_mut().try_for_each(|server| server.kill().map(drop))?
                }
                260 => (0..3).try_for_each(|id| zookeeper.respawn(id))?,
                360 => etcd.kill(0)?,
                420 => etcd.spawn(0)?,
                170 | 330 | 500 | 550 => syncer.respawn()?,
                _ if (tick + 2) % ticks_per_cut == 0 => {
                    relays.iter().for_each(TcpProxy::cut);
                    cuts += 1;
                }
                _ => {}
            }
        }
        Ok(())
    };
    Box::pin(churn.run(client, faults)).await?;
    let status = wait_in_sync(&mut syncer).await?;
    wait_keys(&etcd, &zookeeper.client().await?.tree("/dubbo").await?).await?;
    let comparisons = syncer.events("zookeeper-compared")?.len();
    let holds = syncer.events("deletions-held")?.len();
    println!(
        "equal after {cuts} cuts, {comparisons} comparisons, {holds} holds; {}",
        status["primary_state"]
    );
    Ok(())
}

#[tokio::test]
async fn delay_from_node_to_key() -> Result<()> {
    let (zookeeper, etcd) = tokio::try_join!(ZooKeeper::start_with("3.9", 3, ""), durable_etcd())?;
    let mut churn = Churn::register(&zookeeper).await?;
    let mut syncer = stream(&zookeeper.connect_string(), &etcd)?.spawn()?;
    wait_in_sync(&mut syncer).await?;
    let cpu = syncer.cpu_seconds()?;
    Box::pin(churn.run(etcd.client().await?, async {
        sleep(load_duration(sized(60, 5))?).await;
        Ok(())
    }))
    .await?;
    println!(
        "etcd-syncer used {:.1} CPU s and {} MiB",
        syncer.cpu_seconds()? - cpu,
        syncer.peak_rss_bytes()? >> 20
    );
    Ok(())
}

#[tokio::test]
async fn first_copy_of_100_000_nodes() -> Result<()> {
    let (zookeeper, etcd) = tokio::try_join!(ZooKeeper::start("3.9"), durable_etcd())?;
    let mut nodes = zookeeper.client().await?;
    nodes.add_services(1_000).await?;
    nodes
        .send((0..100_000).map(|number| create(&provider(number, 1_000), "host", Kind::Ephemeral)))
        .await?;
    let mut last = (Instant::now(), zookeeper.servers[0].cpu_seconds()?);
    let mut lap = |name: &str| {
        let now = (Instant::now(), zookeeper.servers[0].cpu_seconds()?);
        println!("{name}: {:.1?}, ZooKeeper {:.1} CPU s", now.0 - last.0, now.1 - last.1);
        last = now;
        anyhow::Ok(())
    };
    let tree = nodes.tree("/dubbo").await?;
    ensure!(tree.len() == 102_001);
    lap("reading one request at a time, without writing")?;
    let mut syncer = stream(&zookeeper.connect_string(), &etcd)?.spawn()?;
    wait_in_sync(&mut syncer).await?;
    lap("first copy")?;
    syncer.respawn()?;
    wait_in_sync(&mut syncer).await?;
    lap("restart and comparison")?;
    println!(
        "{} MiB of memory, {} MiB in etcd",
        syncer.peak_rss_bytes()? >> 20,
        etcd.status(0).await?.db_size() >> 20
    );
    wait_keys(&etcd, &tree).await
}
