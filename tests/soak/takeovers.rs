//! Measures how long replication stalls when two instances repeatedly take over from each other
//! under load.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::harness::{Cluster, Login, Syncer, Version, attach_pair, wait_phase};
use crate::lag_recorder::show;
use crate::steady_load::SteadyLoad;

const SOON: Duration = Duration::from_secs(60);

/// How the active instance loses the lock.
#[derive(Clone, Copy, Debug)]
enum End {
    Killed,
    Stopped,
    Paused,
}

/// Stops the active instance, and brings it back once the other instance is streaming.
async fn take_over(how: End, holder: &mut Syncer, other: &mut Syncer) -> Result<()> {
    match how {
        End::Killed => holder.kill()?,
        End::Stopped => holder.terminate()?,
        End::Paused => holder.pause()?,
    }
    wait_phase(other, "streaming").await?;
    match how {
        End::Killed => {}
        End::Stopped => {
            let code = holder.wait_exit(SOON).await?;
            ensure!(code == Some(0), "{code:?}: {}", holder.log()?);
        }
        End::Paused => {
            tokio::time::sleep(Duration::from_millis(fastrand::u64(..25_000))).await;
            holder.resume()?;
        }
    }
    if !matches!(how, End::Paused) {
        holder.respawn()?;
    }
    wait_phase(holder, "waiting").await
}

/// Runs takeovers, and prints the maximum replication lag during each.
async fn takeovers(from: Version, to: Version, how: End, rounds: usize) -> Result<()> {
    let chosen = std::env::var("ETCD_SYNCER_TEST_TAKEOVERS");
    let rounds = chosen.ok().map_or(Ok(rounds), |rounds| rounds.parse())?;
    let cluster = |version| {
        let cluster = Cluster::builder(version).members(3);
        cluster.secured(Login::Certificates).start()
    };
    let (primary, standby) = tokio::try_join!(cluster(from), cluster(to))?;
    let [mut holder, mut other] = attach_pair(&primary, &standby, &["--history=keep"]).await?;
    let world = SteadyLoad::new(primary, standby).await?;
    let mut took = Vec::new();
    for next in 0..rounds {
        let round = world.begin(next).await?;
        tokio::time::sleep(Duration::from_millis(fastrand::u64(200..1_000))).await;
        let taking = async {
            take_over(how, &mut holder, &mut other).await?;
            let took = world.settle(&round).await?;
            // The primary may have compacted its raft log meanwhile, and sent a snapshot.
            wait_phase(&mut other, "streaming").await?;
            anyhow::Ok(took)
        };
        let done = Box::pin(taking).await;
        took.push(done.with_context(|| {
            let logs = [&holder, &other].map(|one| one.log().unwrap_or_default());
            format!("{how:?}, round {next}:\n{}", logs.join("\n\n"))
        })?);
        std::mem::swap(&mut holder, &mut other);
    }
    println!("{took:?}");
    took.sort_unstable();
    show(&format!("{from:?} -> {to:?}, {how:?}"), &took);
    world.end().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn takeovers_after_crashes() -> Result<()> {
    Box::pin(takeovers(Version::V3_6, Version::V3_7, End::Killed, 50)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn takeovers_after_stops() -> Result<()> {
    Box::pin(takeovers(Version::V3_6, Version::V3_7, End::Stopped, 50)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn takeovers_after_pauses() -> Result<()> {
    Box::pin(takeovers(Version::V3_6, Version::V3_7, End::Paused, 10)).await
}
