//! Tests two instances under network partitions from the primary, the standby or each other, and
//! with a standby that loses its leader and then its quorum.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::{
    Cluster, Syncer, Version, attach_both, clusters, eventually, wait_phase,
};

use crate::network_namespaces::{Network, To};
use crate::steady_load::SteadyLoad;

const SOON: Duration = Duration::from_secs(60);
/// Longer than the lock's TTL, and longer than the active instance waits for an unreachable
/// primary.
const LONG: Duration = Duration::from_secs(12);

struct Instances {
    syncers: [Syncer; 2],
    holder: usize,
}

impl Instances {
    /// How many times the lock has been acquired.
    fn acquisitions(&self) -> Result<usize> {
        let count = |syncer: &Syncer| Ok(syncer.events("lock-acquired")?.len());
        self.syncers.iter().map(count).sum()
    }

    async fn phases(&self) -> Result<[String; 2]> {
        let [one, two] = &self.syncers;
        let phase = |status: serde_json::Value| status["phase"].as_str().map(str::to_owned);
        let phases = [phase(one.status().await?), phase(two.status().await?)];
        let [Some(one), Some(two)] = phases else {
            anyhow::bail!("no phase");
        };
        Ok([one, two])
    }

    /// Waits until one instance is active and the other is waiting, in either order.
    async fn wait_for_one_active(&mut self) -> Result<()> {
        self.holder = eventually("one instance is active and one passive", SOON, async || {
            let phases = self.phases().await?;
            let writers = phases.iter().filter(|phase| *phase == "streaming").count();
            let waiting = phases.iter().position(|phase| phase == "waiting");
            let waiting = waiting.filter(|_| writers == 1);
            waiting.map(|waiting| 1 - waiting).with_context(|| format!("{phases:?}"))
        })
        .await?;
        Ok(())
    }
}

/// Cuts these links of the active instance, checks that the other instance takes over once (or not
/// at all, if only the link between them is cut), and restores the links.
async fn cut_links(instances: &mut Instances, network: &Network, cut: &[To]) -> Result<()> {
    let holder = instances.holder;
    let before = instances.acquisitions()?;
    let number = u32::try_from(holder)?;
    for to in cut {
        network.set(number, *to, true)?;
    }
    let started = Instant::now();
    if cut == [To::Other] {
        tokio::time::sleep(LONG).await;
        ensure!(instances.acquisitions()? == before, "an unnecessary takeover");
    } else {
        wait_phase(&mut instances.syncers[1 - holder], "streaming").await?;
        println!("{cut:?}: the other instance is streaming after {:.1?}", started.elapsed());
        tokio::time::sleep(LONG).await;
        ensure!(
            instances.acquisitions()? == before + 1,
            "{} takeovers",
            instances.acquisitions()? - before
        );
    }
    for to in cut {
        network.set(number, *to, false)?;
    }
    Ok(())
}

async fn partitions(network: &Network, from: Version, to: Version) -> Result<()> {
    let cluster = |version, address: &str| {
        let cluster = Cluster::builder(version).members(3);
        cluster.on(address)
    };
    let primary = network.primary();
    let standby = network.standby();
    let (primary, standby) = clusters(cluster(from, &primary), cluster(to, &standby)).await?;
    let builder = |number| {
        let builder = Syncer::builder(&primary, &standby)?.on(network.host(number));
        anyhow::Ok(builder.args(["--history=keep"]))
    };
    let syncers = attach_both(&primary, [builder(0)?, builder(1)?]).await?;
    let mut instances = Instances { syncers, holder: 0 };
    let mut load = SteadyLoad::start(primary, standby).await?;
    let cuts: [&[To]; 4] =
        [&[To::Standby], &[To::Primary], &[To::Primary, To::Standby], &[To::Other]];
    for (number, cut) in cuts.into_iter().enumerate() {
        let round = load.start_round(number).await?;
        let cutting = Box::pin(async {
            cut_links(&mut instances, network, cut).await?;
            instances.wait_for_one_active().await?;
            load.settle(&round).await
        });
        let lag = cutting.await.with_context(|| format!("{cut:?}\n{}", logs(&instances)))?;
        println!("{cut:?}: maximum lag {lag} ms");
    }
    let round = load.start_round(cuts.len()).await?;
    let disrupted = Box::pin(disrupt_standby(&mut load.standby, &mut instances)).await;
    disrupted.with_context(|| logs(&instances))?;
    let lag = load.settle(&round).await.with_context(|| logs(&instances))?;
    println!("a standby without a leader, then without a quorum: maximum lag {lag} ms");
    load.stop_and_compare().await.with_context(|| logs(&instances))
}

/// Kills the standby's leader, and later pauses enough members to lose the quorum.
async fn disrupt_standby(standby: &mut Cluster, instances: &mut Instances) -> Result<()> {
    let before = instances.acquisitions()?;
    let leader = standby.leader().await?;
    standby.kill(leader)?;
    tokio::time::sleep(LONG).await;
    standby.restart(leader).await?;
    instances.wait_for_one_active().await?;
    ensure!(instances.acquisitions()? <= before + 1, "taken over twice");
    let before = instances.acquisitions()?;
    for member in 0..2 {
        standby.pause(member)?;
    }
    tokio::time::sleep(LONG).await;
    ensure!(instances.acquisitions()? == before, "taken over without a quorum");
    for member in 0..2 {
        standby.resume(member)?;
    }
    instances.wait_for_one_active().await?;
    ensure!(instances.acquisitions()? <= before + 1, "taken over twice");
    Ok(())
}

fn logs(instances: &Instances) -> String {
    let logs = instances.syncers.iter().map(|one| one.log().unwrap_or_default());
    logs.collect::<Vec<_>>().join("\n\n")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitions_3_6_to_3_7() -> Result<()> {
    let network = Network::new()?;
    Box::pin(partitions(&network, Version::V3_6, Version::V3_7)).await
}
