//! Tests two instances under network partitions from the primary, the standby or each other, and
//! with a standby that loses its leader and then its quorum.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::harness::{Cluster, Syncer, Version, attach_both, eventually, wait_phase};
use crate::network_namespaces::{Network, To};
use crate::steady_load::SteadyLoad;

const SOON: Duration = Duration::from_secs(60);
/// Longer than the lock's TTL, and longer than the active instance waits for an unreachable
/// primary.
const LONG: Duration = Duration::from_secs(12);

struct Pair {
    replicas: [Syncer; 2],
    holder: usize,
}

impl Pair {
    /// How many times the lock has been acquired.
    fn turns(&self) -> Result<usize> {
        let logs = self.replicas.iter().map(Syncer::log);
        let logs = logs.collect::<Result<String>>()?;
        Ok(logs.matches("acquired the lock").count())
    }

    async fn phases(&self) -> Result<[String; 2]> {
        let [one, two] = &self.replicas;
        let phase = |status: serde_json::Value| status["phase"].as_str().map(str::to_owned);
        let phases = [phase(one.status().await?), phase(two.status().await?)];
        let [Some(one), Some(two)] = phases else {
            anyhow::bail!("no phase");
        };
        Ok([one, two])
    }

    /// Waits until one instance is active and the other is waiting, in either order.
    async fn wait_for_one(&mut self) -> Result<()> {
        self.holder = eventually("one writes, one waits", SOON, async || {
            let phases = self.phases().await?;
            let writers = phases.iter().filter(|phase| *phase == "streaming").count();
            let waiting = phases.iter().position(|phase| phase == "waiting");
            let waiting = waiting.filter(|_| writers == 1);
            waiting
                .map(|waiting| 1 - waiting)
                .with_context(|| format!("{phases:?}"))
        })
        .await?;
        Ok(())
    }
}

/// Cuts these links of the active instance, checks that the other instance takes over once (or not
/// at all, if only the link between them is cut), and restores the links.
async fn lose(pair: &mut Pair, network: &Network, cut: &[To]) -> Result<()> {
    let (holder, turns) = (pair.holder, pair.turns()?);
    let number = u32::try_from(holder)?;
    for to in cut {
        network.set(number, *to, true)?;
    }
    let started = Instant::now();
    if cut == [To::Other] {
        tokio::time::sleep(LONG).await;
        ensure!(pair.turns()? == turns, "a takeover without need");
    } else {
        wait_phase(&mut pair.replicas[1 - holder], "streaming").await?;
        println!(
            "{cut:?}: the other one writes after {:.1?}",
            started.elapsed()
        );
        tokio::time::sleep(LONG).await;
        ensure!(
            pair.turns()? == turns + 1,
            "{} turns",
            pair.turns()? - turns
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
        cluster.on(address).start()
    };
    let (there, here) = (network.primary(), network.standby());
    let (primary, standby) = tokio::try_join!(cluster(from, &there), cluster(to, &here))?;
    let builder = |replica| {
        let builder = Syncer::builder(&primary, &standby)?.on(network.host(replica));
        anyhow::Ok(builder.args(["--history=keep"]))
    };
    let replicas = attach_both(&primary, [builder(0)?, builder(1)?]).await?;
    let mut pair = Pair {
        replicas,
        holder: 0,
    };
    let mut world = SteadyLoad::new(primary, standby).await?;
    let cuts: [&[To]; 4] = [
        &[To::Standby],
        &[To::Primary],
        &[To::Primary, To::Standby],
        &[To::Other],
    ];
    for (number, cut) in cuts.into_iter().enumerate() {
        let round = world.begin(number).await?;
        let lost = Box::pin(async {
            lose(&mut pair, network, cut).await?;
            pair.wait_for_one().await?;
            world.settle(&round).await
        });
        let took = lost
            .await
            .with_context(|| format!("{cut:?}\n{}", logs(&pair)))?;
        println!("{cut:?}: changes took {took} ms at most");
    }
    let round = world.begin(cuts.len()).await?;
    let shaken = Box::pin(shake(&mut world.standby, &mut pair)).await;
    shaken.with_context(|| logs(&pair))?;
    let took = world.settle(&round).await.with_context(|| logs(&pair))?;
    println!("a standby without a leader, then without a quorum: {took} ms at most");
    world.end().await
}

/// Kills the standby's leader, and later pauses enough members to lose the quorum.
async fn shake(standby: &mut Cluster, pair: &mut Pair) -> Result<()> {
    let turns = pair.turns()?;
    let leader = standby.leader().await?;
    standby.kill(leader)?;
    tokio::time::sleep(LONG).await;
    standby.restart(leader).await?;
    pair.wait_for_one().await?;
    ensure!(pair.turns()? <= turns + 1, "taken over twice");
    let turns = pair.turns()?;
    for member in 0..2 {
        standby.pause(member)?;
    }
    tokio::time::sleep(LONG).await;
    ensure!(pair.turns()? == turns, "taken over without a quorum");
    for member in 0..2 {
        standby.resume(member)?;
    }
    pair.wait_for_one().await?;
    ensure!(pair.turns()? <= turns + 1, "taken over twice");
    Ok(())
}

fn logs(pair: &Pair) -> String {
    let logs = pair
        .replicas
        .iter()
        .map(|one| one.log().unwrap_or_default());
    logs.collect::<Vec<_>>().join("\n\n")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitions_3_6_to_3_7() -> Result<()> {
    let network = Network::new()?;
    Box::pin(partitions(&network, Version::V3_6, Version::V3_7)).await
}
