//! Tests that the learner costs the primary no memory and little traffic, whatever the standby
//! does.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::Value;

use super::backlog::received;
use crate::harness::{Cluster, PATIENCE, Pair, Version, command, eventually, wait_phase};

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

/// A leader does not compact its raft log while one of its snapshots is in flight.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unresponsive_standby_does_not_block_raft_log_compaction() -> Result<()> {
    let primary = Cluster::builder(Version::V3_6)
        .snapshot_count(100)
        .catch_up_entries(100);
    let pair = Pair::builder(primary, Version::V3_5);
    let mut pair = pair
        .args(["--standby-timeout=1s", "--lock-ttl=10m"])
        .start()
        .await?;
    pair.standby.pause(0)?;
    // Enough writes that the leader sends a snapshot before the instance notices the paused
    // standby.
    write(&pair.primary, 2_000).await?;
    let has_noticed = |status: &Value| !status["standby_trouble"].is_null();
    pair.syncer
        .wait_status("writes to the standby fail", PATIENCE, has_noticed)
        .await?;
    // After an election timeout the leader starts no new snapshot for a silent learner.
    tokio::time::sleep(Duration::from_secs(2)).await;
    let skipped = || -> Result<usize> {
        let log = pair.primary.member_logs(0)?;
        Ok(log.matches("there is an inflight snapshot").count())
    };
    eventually("no snapshot is in flight", PATIENCE, async || {
        let before = skipped()?;
        write(&pair.primary, 250).await?;
        ensure!(skipped()? == before, "the leader skipped a compaction");
        Ok(())
    })
    .await?;

    let (skipped_before, received_before) = (skipped()?, received(&pair.syncer.status().await?));
    write(&pair.primary, 2_000).await?;
    // Time for the leader to send what it must not send.
    tokio::time::sleep(Duration::from_secs(2)).await;
    let skipped = skipped()? - skipped_before;
    ensure!(skipped == 0, "the leader skipped {skipped} compactions");
    let sent = received(&pair.syncer.status().await?) - received_before;
    ensure!(sent < 1_100_000, "the leader sent {sent} bytes");
    pair.standby.resume(0)?;
    pair.wait_same().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn learner_waiting_for_a_snapshot_causes_little_traffic() -> Result<()> {
    let mut pair = Pair::start(Version::V3_5, Version::V3_5).await?;
    pair.wait_same().await?;
    pair.syncer.kill()?;
    let output = command("resync", &pair.standby, &[]).await?;
    ensure!(output.status.success(), "{output:?}");
    write(&pair.primary, 2_000).await?;
    pair.syncer.respawn()?;
    wait_phase(&mut pair.syncer, "installing").await?;
    // Thirty heartbeats. A response to each would make the leader send 1 MiB.
    tokio::time::sleep(Duration::from_secs(3)).await;
    let sent = received(&pair.syncer.status().await?);
    ensure!(sent < 2_200_000, "the leader sent {sent} bytes");
    Ok(())
}
