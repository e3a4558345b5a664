//! Tests that the learner costs the primary no memory and little traffic, whatever the standby
//! does.

use std::time::Duration;

use anyhow::{Result, ensure};
use etcd_client::{DeleteOptions, GetOptions, ResponseHeader};
use etcd_syncer_harness::{Cluster, PATIENCE, Pair, Version, eventually, run_resync, wait_phase};
use serde_json::Value;

use super::backlog::received;

/// Puts `count` values of 1 KiB.
async fn write(primary: &Cluster, count: usize) -> Result<()> {
    let client = primary.client().await?;
    for batch in 0..count / 50 {
        let puts = (0..50).map(|n| {
            let mut client = client.clone();
            async move { client.put(format!("{batch}/{n}"), vec![b'v'; 1024], None).await }
        });
        futures_util::future::try_join_all(puts).await?;
    }
    Ok(())
}

/// A leader does not compact its raft log while one of its snapshots is in flight.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unresponsive_standby_does_not_block_raft_log_compaction() -> Result<()> {
    let primary = Cluster::builder(Version::V3_6).snapshot_count(100).catch_up_entries(100);
    let pair = Pair::builder(primary, Version::V3_5);
    let mut pair = pair.args(["--standby-timeout=1s", "--lock-ttl=10m"]).start().await?;
    pair.standby.pause(0)?;
    // Enough writes that the leader sends a snapshot before the instance notices the paused
    // standby.
    write(&pair.primary, 2_000).await?;
    let has_noticed = |status: &Value| !status["standby_trouble"].is_null();
    pair.syncer.wait_status("writes to the standby fail", PATIENCE, has_noticed).await?;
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

    let skipped_before = skipped()?;
    let received_before = received(&pair.syncer.status().await?);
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
    run_resync(&pair.standby).await?.assert_success()?;
    write(&pair.primary, 2_000).await?;
    pair.syncer.respawn()?;
    wait_phase(&mut pair.syncer, "installing").await?;
    // Thirty heartbeats. A response to each would make the leader send 1 MiB.
    tokio::time::sleep(Duration::from_secs(3)).await;
    let sent = received(&pair.syncer.status().await?);
    ensure!(sent < 2_200_000, "the leader sent {sent} bytes");
    Ok(())
}

/// etcd blocks writes while it visits the keys of a range, so the status must not ask for a count.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_are_counted_without_a_request_for_all_keys() -> Result<()> {
    let logs_requests = ["--warning-apply-duration", "1ns"];
    let primary = Cluster::builder(Version::V3_6).log_level("warn");
    let pair = Pair::builder(primary.extra_args(logs_requests), Version::V3_6);
    let mut pair = pair.with_primary_endpoints().start().await?;
    // Few requests, because etcd samples its log beyond 100 equal messages a second.
    let mut client = pair.primary.client().await?;
    for key in ["a/1", "a/2", "b/1", "b/2", "b/2", "b/3", "b/4", "b/5"] {
        client.put(key, "", None).await?;
    }
    let prefix = DeleteOptions::new().with_prefix();
    let deleted = client.delete("a/", Some(prefix)).await?;
    let revision = deleted.header().map(ResponseHeader::revision);
    let is_replicated = |status: &Value| status["revision"]["primary"].as_i64() == revision;
    let replicating = pair.syncer.wait_status("the deletion", PATIENCE, is_replicated);
    let status = replicating.await?;
    ensure!(status["scope_keys"]["standby"] == 5, "{status}");
    let spanning = || -> Result<usize> {
        let log = pair.primary.member_logs(0)?;
        Ok(log.matches(r#"range_end:\"\\000\""#).count())
    };
    ensure!(spanning()? == 0, "{}", pair.primary.member_logs(0)?);
    // Proves that the log would have shown such a request.
    client.get("\0", Some(GetOptions::new().with_from_key())).await?;
    eventually("the request is logged", PATIENCE, async || {
        ensure!(spanning()? > 0);
        Ok(())
    })
    .await
}
