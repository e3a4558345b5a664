//! Tests that a learner that needs a snapshot makes the leader send only one.

use std::time::Duration;

use anyhow::{Result, ensure};
use etcd_syncer_harness::{
    Cluster, PATIENCE, Syncer, clusters, http_get, wait_same_keys_and_values,
};

use super::{V3_7, one_member};

/// Sums the member's counters of successful, failed and in-flight snapshot transfers.
async fn snapshots_sent(primary: &Cluster) -> Result<f64> {
    let address = primary.client_address(0)?;
    let metrics = http_get(&address, "/metrics").await?.body;
    let count = |name: &str| -> f64 {
        let lines = metrics.lines().filter(|line| line.starts_with(name));
        lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum()
    };
    Ok(count("etcd_network_snapshot_send_success{")
        + count("etcd_network_snapshot_send_failures{")
        + count("etcd_network_snapshot_send_inflights_total{"))
}

/// The leader must not send its database repeatedly.
#[tokio::test]
async fn a_snapshot_that_is_needed_is_sent_once() -> Result<()> {
    let primary = one_member().snapshot_count(50).catch_up_entries(10);
    let (primary, standby) = clusters(primary, V3_7).await?;
    let mut client = primary.client().await?;
    for number in 0..300 {
        client.put(format!("key/{number}"), "", None).await?;
    }
    let builder = Syncer::builder(&primary, &standby)?;
    primary.add_learner(&builder.peer_url()).await?;
    let mut syncer = builder.spawn()?;
    syncer
        .wait_status("the snapshot is installed", PATIENCE, |status| {
            status["phase"] == "streaming" && status["raft"]["durable"].as_u64() > Some(300)
        })
        .await?;
    client.put("after the snapshot", "", None).await?;
    wait_same_keys_and_values(&primary, &standby, PATIENCE).await?;
    // Gives the leader time to send another snapshot. A slow machine cannot fail this check.
    tokio::time::sleep(Duration::from_secs(3)).await;
    // One transfer can count twice: as in flight and as finished.
    let sent = snapshots_sent(&primary).await?;
    ensure!((1.0..=2.0).contains(&sent), "{sent} snapshots");
    Ok(())
}
