//! Tests that a learner catches up on a large backlog with bounded traffic and memory.

use anyhow::{Result, ensure};
use etcd_client::{Txn, TxnOp};
use etcd_syncer_harness::{
    PATIENCE, Pair, Version, attach, cases, clusters, connect, eventually,
    wait_same_keys_and_values,
};
use tokio::task::JoinSet;

const VALUE_BYTES: usize = 100_000;
const VALUES: usize = 1_000;
const WRITERS: usize = 16;
/// The most that the leader may send, in tenths of the backlog's size.
const SENT_TENTHS_MAX: u64 = 25;
const MEMORY_BYTES_MAX: u64 = 250_000_000;

async fn write_backlog(endpoints: &[String]) -> Result<()> {
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        let mut client = connect(endpoints).await?;
        writers.spawn(async move {
            for n in (writer..VALUES).step_by(WRITERS) {
                let value = vec![b'a' + u8::try_from(n % 26)?; VALUE_BYTES];
                client.put(format!("backlog/{n}"), value, None).await?;
            }
            anyhow::Ok(())
        });
    }
    while let Some(done) = writers.join_next().await {
        done??;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_memory_of_a_backlog_is_returned() -> Result<()> {
    // After a timeout the learner would stop responding, and receive no more of the backlog.
    let pair = Pair::builder(Version::V3_6, Version::V3_6);
    let mut pair = pair.args(["--lock-ttl=10m", "--standby-timeout=10m"]).start().await?;
    let at_rest = pair.syncer.heap_bytes()?;
    pair.standby.pause(0)?;
    write_backlog(&pair.primary.client_endpoints()).await?;
    let margin = 15 << 20;
    let buffered = eventually("the backlog is buffered", PATIENCE, async || {
        ensure!(pair.syncer.heap_bytes()? > at_rest + 3 * margin);
        Ok(())
    });
    buffered.await?;
    pair.standby.resume(0)?;
    wait_same_keys_and_values(&pair.primary, &pair.standby, PATIENCE).await?;
    let returned = eventually("the memory is returned", PATIENCE, async || {
        let bytes = pair.syncer.heap_bytes()?;
        ensure!(bytes < at_rest + margin, "{bytes} bytes, and {at_rest} at rest");
        Ok(())
    });
    returned.await
}

async fn backlog(version: Version) -> Result<()> {
    let mut pair = Pair::start(version, version).await?;
    let before = received(&pair.syncer.status().await?);
    pair.syncer.pause()?;
    write_backlog(&pair.primary.client_endpoints()).await?;
    pair.syncer.resume()?;
    let resumed = std::time::Instant::now();
    wait_same_keys_and_values(&pair.primary, &pair.standby, PATIENCE).await?;
    let took = resumed.elapsed();

    let status = pair.syncer.status().await?;
    let backlog = (VALUE_BYTES * VALUES) as u64;
    let sent = received(&status) - before;
    let peak = pair.syncer.peak_rss_bytes()?;
    println!(
        "{version:?}: {backlog} bytes behind, caught up in {took:.1?}; received {sent} bytes \
         ({:.2} times), {} rejects, {} appends dropped, peak memory {peak} bytes",
        sent as f64 / backlog as f64,
        status["transport"]["rejects_sent"],
        status["transport"]["appends_dropped"],
    );
    ensure!(sent * 10 < backlog * SENT_TENTHS_MAX, "the leader sent {sent} bytes");
    ensure!(peak < MEMORY_BYTES_MAX, "peak memory {peak}");
    Ok(())
}

/// Bytes received from the primary, over all channels.
pub(crate) fn received(status: &serde_json::Value) -> u64 {
    let channels = status["transport"]["received_bytes"].as_object();
    channels.map_or(0, |channels| channels.values().filter_map(serde_json::Value::as_u64).sum())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backlog_of_100_mb() -> Result<()> {
    for version in cases(&[Version::V3_5, Version::V3_7]) {
        Box::pin(backlog(*version)).await?;
    }
    Ok(())
}

/// A leader probes with a part of its log, and sends all the rest once the learner acknowledges.
/// The learner acknowledges only durable entries, which may end in the middle of the probe.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_of_large_entries_is_received_without_repeated_probes() -> Result<()> {
    const ENTRIES: usize = 300;
    let (primary, standby) = clusters(Version::V3_5, Version::V3_5).await?;
    let mut client = primary.client().await?;
    for entry in 0..ENTRIES {
        let put = |n| TxnOp::put(format!("key/{entry:04}/{n:03}"), vec![b'v'; 256], None);
        let puts: Vec<TxnOp> = (0..128).map(put).collect();
        client.txn(Txn::new().and_then(puts)).await?;
    }
    let syncer = attach(&primary, &standby, &[]).await?;
    wait_same_keys_and_values(&primary, &standby, PATIENCE).await?;
    let status = syncer.status().await?;
    let probes = status["transport"]["rejects_sent"].as_u64();
    let sent = received(&status);
    let log = (ENTRIES * 128 * 290) as u64;
    ensure!(sent < log * 2, "the leader sent {sent} bytes of {log}");
    ensure!(probes < Some(4), "{probes:?} rejects");
    Ok(())
}
