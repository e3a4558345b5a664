//! Measures a stream's memory, disk and network use by number of keys, for the figures in the
//! sizing guide.

use std::time::Duration;

use anyhow::{Context, Result};
use etcd_syncer_harness::{Cluster, Source, Syncer, Version, attach_within, clusters};

use crate::settings::{optional_setting, sized};
use crate::snapshots::fill;

const WITHIN: Duration = Duration::from_secs(120);
const PUTS: u64 = 2_000;
const VALUE_BYTES: usize = 1_000;

async fn database_bytes(cluster: &Cluster) -> Result<i64> {
    let status = cluster.client().await?.maintenance_client().status().await;
    Ok(status?.db_size())
}

async fn received_bytes(syncer: &Syncer) -> Result<u64> {
    let status = syncer.status().await?;
    let channels = status["transport"]["received_bytes"].as_object();
    let channels = channels.context("no channels")?.values();
    Ok(channels.filter_map(serde_json::Value::as_u64).sum())
}

/// The resident memory now, and its peak.
fn memory(syncer: &Syncer) -> Result<String> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", syncer.pid()))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kib = line.and_then(|line| line.trim().strip_suffix(" kB"));
    let bytes = kib.context("no VmRSS")?.parse::<u64>()? * 1024;
    let peak = syncer.peak_rss_bytes()?;
    Ok(format!("{bytes} bytes, at most {peak}"))
}

async fn wait_in_sync(syncer: &mut Syncer) -> Result<()> {
    let is_in_sync = |status: &serde_json::Value| {
        status["phase"] == "streaming" && status["not_in_sync"].is_null()
    };
    syncer.wait_status("in sync", WITHIN, is_in_sync).await?;
    Ok(())
}

async fn sizes(source: Source, keys: usize) -> Result<()> {
    let cluster = || Cluster::builder(Version::V3_6).log_level("error");
    let (primary, standby) = clusters(cluster(), cluster()).await?;
    fill(&primary, keys).await?;
    let builder = Syncer::builder(&primary, &standby)?.source(source);
    let (mut syncer, _) = attach_within(&primary, builder, WITHIN).await?;
    wait_in_sync(&mut syncer).await?;
    let status = syncer.status().await?;
    println!("{keys} keys, source {source:?}:");
    println!("  memory      {} after the first copy", memory(&syncer)?);
    println!("  ledger      {} bytes", status["primary_state"]["ledger_bytes"]);
    let primary_bytes = database_bytes(&primary).await?;
    let standby_bytes = database_bytes(&standby).await?;
    println!("  databases   primary {primary_bytes} bytes, standby {standby_bytes}");

    syncer.respawn()?;
    wait_in_sync(&mut syncer).await?;
    println!("  memory      {} after a restart", memory(&syncer)?);
    if source == Source::Watch {
        // Only the peer transport counts the bytes that it receives.
        return Ok(());
    }

    let sent = &status["snapshot"]["received_bytes"];
    println!("  snapshot    {sent} bytes sent");
    let before = received_bytes(&syncer).await?;
    let client = primary.client().await?;
    for number in 0..PUTS {
        let mut client = client.kv_client();
        client.put(format!("put/{number:08}"), vec![b'v'; VALUE_BYTES], None).await?;
    }
    let count = u64::try_from(keys)? + PUTS;
    let has_all = |status: &serde_json::Value| status["primary_state"]["keys"] == count;
    syncer.wait_status("all puts", WITHIN, has_all).await?;
    let each = (received_bytes(&syncer).await? - before) / PUTS;
    println!("  bandwidth   {each} bytes for each put of {VALUE_BYTES}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sizes_by_number_of_keys() -> Result<()> {
    let selected = optional_setting("KEYS")?;
    for keys in
        selected.map_or_else(|| sized(vec![100_000, 500_000], vec![10_000]), |keys| vec![keys])
    {
        for source in [Source::Raft, Source::Watch] {
            Box::pin(sizes(source, keys)).await?;
        }
    }
    Ok(())
}
