//! Runs a load on the primary, kills its leader midway, and shows the replication lag live.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use etcd_syncer_harness::{Cluster, Workload, http_get};
use tokio::task::JoinSet;

use crate::screen::Screen;

const CLIENTS: usize = 4;
/// Each client's pause between requests, so that an unoptimised build keeps up on a small machine.
const PAUSE: Duration = Duration::from_millis(20);
const POLL_PERIOD: Duration = Duration::from_millis(100);

/// Runs the load for `length`. Kills the leader after a third of that time, and restarts that
/// member after two thirds.
pub(crate) async fn run(
    screen: &mut Screen,
    length: Duration,
    primary: &mut Cluster,
    status_address: &str,
) -> Result<()> {
    screen.say(format!(
        "\n5. For {} s, {CLIENTS} more clients send puts, deletes, transactions and lease \
         requests, and the\n   primary loses its leader. Lag is how far the standby is behind the \
         primary.",
        length.as_secs()
    ));
    let started = Instant::now();
    let mut load = JoinSet::new();
    load.spawn(work(primary.client_endpoints(), started + length));
    let time = || format!("   {:4.1} s", started.elapsed().as_secs_f64());
    let follow = async |screen: &mut Screen, until: Duration| {
        while started.elapsed() < until {
            screen.live(&format!("{}  {}", time(), lag(status_address).await?));
            tokio::time::sleep(POLL_PERIOD).await;
        }
        anyhow::Ok(())
    };
    follow(screen, length / 3).await?;
    let victim = primary.leader().await?;
    primary.kill(victim)?;
    screen.say(format!("{}  killed the leader, member {victim}", time()));
    let leader = primary.leader().await?;
    screen.say(format!("{}  member {leader} is the new leader", time()));
    follow(screen, length * 2 / 3).await?;
    primary.spawn(victim)?;
    screen.say(format!("{}  restarted member {victim}", time()));
    follow(screen, length).await?;
    screen.keep();
    load.join_next().await.context("no load was started")???;
    primary.wait_ready().await
}

async fn work(endpoints: Vec<String>, until: Instant) -> Result<()> {
    while Instant::now() < until {
        let round = Workload::new(fastrand::u64(..)).clients(CLIENTS);
        let round = round.operations(20 * CLIENTS).pause(PAUSE);
        round.run_on(endpoints.clone()).await?;
    }
    Ok(())
}

/// Formats the current lag. Fails if etcd-syncer has exited or halted.
async fn lag(status_address: &str) -> Result<String> {
    let response = http_get(status_address, "/status").await?;
    let status: serde_json::Value = serde_json::from_str(&response.body)?;
    if let Some(reason) = status["halted"]["reason"].as_str() {
        bail!("replication halted: {reason}");
    }
    let revision = status["revision"]["primary"].as_i64();
    let figures = revision.zip(status["lag"]["seconds"].as_f64());
    let (revision, lag) = figures.with_context(|| format!("the status has no lag: {status}"))?;
    let lag = lag * 1000.0;
    Ok(format!("replicated up to revision {revision:>5}, lag {lag:>3.0} ms"))
}
