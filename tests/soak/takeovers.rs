//! Measures how long replication stalls when two instances repeatedly take over from each other
//! under load, and tests the warning that no instance could take over.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::{
    Cluster, Login, PATIENCE, Syncer, Version, attach_pair, clusters, wait_phase,
};
use serde_json::Value;

use crate::lag_recorder::show;
use crate::settings::{setting, sized};
use crate::steady_load::SteadyLoad;

const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// How the active instance loses the lock.
#[derive(Clone, Copy, Debug)]
enum Fault {
    Killed,
    Stopped,
    Paused,
}

/// Stops the active instance, and brings it back once the other instance is streaming.
async fn take_over(fault: Fault, active: &mut Syncer, passive: &mut Syncer) -> Result<()> {
    match fault {
        Fault::Killed => active.kill()?,
        Fault::Stopped => active.terminate()?,
        Fault::Paused => active.pause()?,
    }
    wait_phase(passive, "streaming").await?;
    match fault {
        Fault::Killed => {}
        Fault::Stopped => {
            let code = active.wait_exit(PATIENCE).await?;
            ensure!(code == Some(0), "{code:?}: {}", active.log()?);
        }
        Fault::Paused => {
            tokio::time::sleep(Duration::from_millis(fastrand::u64(..25_000))).await;
            active.resume()?;
        }
    }
    if !matches!(fault, Fault::Paused) {
        active.respawn()?;
    }
    wait_phase(active, "waiting").await
}

/// Adds the status and the log of both instances to an error.
async fn diagnose<T>(result: Result<T>, what: &str, instances: [&Syncer; 2]) -> Result<T> {
    if result.is_ok() {
        return result;
    }
    let mut report = what.to_owned();
    for syncer in instances {
        // A paused instance accepts the connection, but never responds.
        let status = match tokio::time::timeout(STATUS_TIMEOUT, syncer.status()).await {
            Ok(Ok(status)) => status.to_string(),
            Ok(Err(_)) | Err(_) => "no response".to_owned(),
        };
        let pid = syncer.pid();
        let log = syncer.log().unwrap_or_default();
        report += &format!("\n\nprocess {pid}, status: {status}\n{log}");
    }
    result.context(report)
}

/// Runs takeovers, and prints the maximum replication lag during each.
async fn takeovers(from: Version, to: Version, fault: Fault, rounds: usize) -> Result<()> {
    let rounds = setting("TAKEOVERS", sized(rounds, 4))?;
    let cluster = |version| {
        let cluster = Cluster::builder(version).members(3);
        cluster.secured(Login::Certificates)
    };
    let (primary, standby) = clusters(cluster(from), cluster(to)).await?;
    let [mut active, mut passive] = attach_pair(&primary, &standby, &["--history=keep"]).await?;
    let load = SteadyLoad::start(primary, standby).await?;
    let mut lags = Vec::new();
    for number in 0..rounds {
        let round = load.start_round(number).await?;
        tokio::time::sleep(Duration::from_millis(fastrand::u64(200..1_000))).await;
        let taking = async {
            take_over(fault, &mut active, &mut passive).await?;
            let lag = load.settle(&round).await?;
            // The primary may have compacted its raft log meanwhile, and sent a snapshot.
            wait_phase(&mut passive, "streaming").await?;
            anyhow::Ok(lag)
        };
        let done = Box::pin(taking).await;
        let what = format!("{fault:?}, round {number}");
        lags.push(diagnose(done, &what, [&active, &passive]).await?);
        std::mem::swap(&mut active, &mut passive);
    }
    println!("{lags:?}");
    lags.sort_unstable();
    show(&format!("{from:?} -> {to:?}, {fault:?}"), &lags);
    let compared = Box::pin(load.stop_and_compare()).await;
    diagnose(compared, "the final comparison", [&active, &passive]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn takeovers_after_crashes() -> Result<()> {
    Box::pin(takeovers(Version::V3_6, Version::V3_7, Fault::Killed, 50)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn takeovers_after_stops() -> Result<()> {
    Box::pin(takeovers(Version::V3_6, Version::V3_7, Fault::Stopped, 50)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn takeovers_after_pauses() -> Result<()> {
    Box::pin(takeovers(Version::V3_6, Version::V3_7, Fault::Paused, 10)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_active_instance_warns_while_the_passive_one_stays_absent() -> Result<()> {
    const WARNED_AFTER: Duration = Duration::from_secs(60);
    let (primary, standby) = clusters(Version::V3_6, Version::V3_6).await?;
    let [mut active, mut passive] = attach_pair(&primary, &standby, &[]).await?;
    passive.kill()?;
    let killed = Instant::now();
    let is_warned = |status: &Value| status["failover_risks"][0]["check"] == "takeover";
    active.wait_status("the warning", WARNED_AFTER + PATIENCE, is_warned).await?;
    ensure!(killed.elapsed() > WARNED_AFTER / 2, "a restart would be reported");
    passive.respawn()?;
    active.wait_status("no warning", PATIENCE, |status| !is_warned(status)).await.map(drop)
}
