//! Checks that a learner that was promoted to a voter does not stall the primary, whatever happens
//! to the standby.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::{Cluster, Pair, Version, eventually};

/// Measures sequential puts per second, over two seconds.
async fn rate(primary: &mut Cluster) -> Result<f64> {
    let leader = primary.leader().await?;
    let mut client = primary.client_of(leader).await?;
    let started = Instant::now();
    let mut count = 0_u32;
    while started.elapsed() < Duration::from_secs(2) {
        client.put("rate", "", None).await?;
        count += 1;
    }
    Ok(f64::from(count) / started.elapsed().as_secs_f64())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_primary_keeps_a_fifth_of_its_rate() -> Result<()> {
    let primary = Cluster::builder(Version::V3_6).members(3);
    let args = ["--receive-bytes-max=16777216", "--lock-ttl=2s"];
    let pair = Pair::builder(primary, Version::V3_6).args(args);
    let Pair { mut syncer, mut primary, mut standby } = Box::pin(pair.start()).await?;
    let before = rate(&mut primary).await?;
    let members = primary.member_list().await?;
    let learner = members.iter().find(|member| member.is_learner());
    let id = learner.context("no learner")?.id();
    let within = Duration::from_secs(40);
    eventually("a voter", within, async || primary.promote(id).await).await?;
    let mut rates = vec![("a voter", rate(&mut primary).await?)];
    standby.pause(0)?;
    rates.push(("the standby hangs", rate(&mut primary).await?));
    let follower = (primary.leader().await? + 1) % 3;
    primary.kill(follower)?;
    rates.push(("a member is lost", rate(&mut primary).await?));
    let leader = primary.leader().await?;
    let mut client = primary.client_of(leader).await?;
    for key in 1..=40 {
        client.put([key], vec![b'v'; 1_000_000], None).await?;
    }
    rates.push(("the buffer is full", rate(&mut primary).await?));
    syncer.respawn()?;
    rates.push(("etcd-syncer restarts", rate(&mut primary).await?));
    println!("puts/s with a learner: {before:.0}; then {rates:.0?}");
    ensure!(rates.iter().all(|(_, rate)| *rate > before / 5.0));
    Ok(())
}
