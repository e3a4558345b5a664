//! Tests that the learner costs the primary no memory and little traffic, whatever the standby
//! does.

use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::Value;

use crate::harness::{Cluster, Syncer, Version, attach, binary, wait_same_keys_and_values};

/// Puts `count` values of 1 KiB.
async fn write(primary: &Cluster, count: usize) -> Result<()> {
    let client = primary.client().await?;
    for batch in 0..count / 50 {
        let puts = (0..50).map(|n| {
            let mut client = client.clone();
            async move {
                client
                    .put(format!("{batch}/{n}"), vec![b'v'; 1024], None)
                    .await
            }
        });
        futures_util::future::try_join_all(puts).await?;
    }
    Ok(())
}

/// Bytes received from the primary, over all channels.
async fn received(syncer: &Syncer) -> Result<u64> {
    let status = syncer.status().await?;
    let channels = status["transport"]["received_bytes"].as_object();
    let bytes = channels.into_iter().flat_map(|channels| channels.values());
    Ok(bytes.filter_map(Value::as_u64).sum())
}

/// A leader does not compact its raft log while one of its snapshots is in flight.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unresponsive_standby_does_not_block_raft_log_compaction() -> Result<()> {
    let primary = Cluster::builder(Version::V3_6)
        .snapshot_count(100)
        .catch_up_entries(100);
    let primary = primary.start().await?;
    let mut standby = Cluster::builder(Version::V3_5).start().await?;
    let syncer = attach(
        &primary,
        &standby,
        &["--standby-timeout=1s", "--lock-ttl=1m"],
    )
    .await?;
    let kept = || -> Result<usize> {
        let log = primary.member_logs(0)?;
        Ok(log.matches("there is an inflight snapshot").count())
    };
    standby.pause(0)?;
    // Enough writes that the leader sends a snapshot before the instance notices the paused
    // standby.
    write(&primary, 2_000).await?;
    tokio::time::sleep(Duration::from_secs(7)).await;
    let (kept_before, received_before) = (kept()?, received(&syncer).await?);
    write(&primary, 2_000).await?;
    tokio::time::sleep(Duration::from_secs(2)).await;
    let kept = kept()? - kept_before;
    ensure!(kept == 0, "the leader did not cut its log {kept} times");
    let received = received(&syncer).await? - received_before;
    ensure!(received < 1_100_000, "the leader sent {received} bytes");
    standby.resume(0)?;
    wait_same_keys_and_values(&primary, &standby, Duration::from_secs(90)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn learner_waiting_for_a_snapshot_causes_little_traffic() -> Result<()> {
    let primary = Cluster::builder(Version::V3_5).start().await?;
    let standby = Cluster::builder(Version::V3_5).start().await?;
    let mut syncer = attach(&primary, &standby, &[]).await?;
    wait_same_keys_and_values(&primary, &standby, Duration::from_secs(10)).await?;
    syncer.kill()?;
    let endpoints = standby.endpoints();
    let mut resync = Command::new(binary());
    resync.args(["resync", "--standby-endpoints", &endpoints]);
    ensure!(resync.args(["--stream", "test"]).status()?.success());
    write(&primary, 2_000).await?;
    syncer.respawn()?;
    syncer
        .wait_status("it waits", Duration::from_secs(10), |status| {
            status["phase"] == "installing"
        })
        .await?;
    tokio::time::sleep(Duration::from_secs(3)).await;
    let received = received(&syncer).await?;
    ensure!(received < 2_200_000, "the leader sent {received} bytes");
    Ok(())
}
