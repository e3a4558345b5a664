//! Measures what preserving the primary's revisions costs the standby, compared with
//! `--revisions=any`: bytes written per put, and database growth at a steady write rate.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::{Cluster, Pair, Version, http_get};

use crate::settings::{setting, sized};
use crate::snapshots::Load;

const PUTS_PER_SECOND: u32 = 500;
const SETTLED_AFTER: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug)]
struct Reading {
    revision: f64,
    /// Bytes written to the write-ahead log.
    log_bytes: f64,
    /// All bytes that the process wrote to disk, for the log and the database.
    disk_bytes: f64,
    database_bytes: f64,
}

async fn read(standby: &mut Cluster) -> Result<Reading> {
    let metrics = http_get(&standby.client_address(0)?, "/metrics").await?.body;
    let metric = |name: &str| {
        let mut lines = metrics.lines();
        let value = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        value.and_then(|value| value.parse::<f64>().ok()).with_context(|| format!("no {name}"))
    };
    let pid = standby.process(0)?.id();
    let io = std::fs::read_to_string(format!("/proc/{pid}/io"))?;
    let written = io.lines().find_map(|line| line.strip_prefix("write_bytes: "));
    Ok(Reading {
        revision: metric("etcd_debugging_mvcc_current_revision")?,
        log_bytes: metric("etcd_disk_wal_write_bytes_total")?,
        disk_bytes: written.context("no write_bytes")?.parse()?,
        database_bytes: metric("etcd_mvcc_db_total_size_in_use_in_bytes")?,
    })
}

async fn costs(revisions: &str) -> Result<()> {
    let seconds: u64 = setting("SECONDS", sized(60, 5))?;
    let pair = Pair::builder(Version::V3_6, Cluster::builder(Version::V3_6).with_fsync());
    let mut pair = Box::pin(pair.args(["--revisions", revisions]).start()).await?;
    let load = Load::start(&pair.primary, PUTS_PER_SECOND, 1_000_000);
    tokio::time::sleep(SETTLED_AFTER).await;
    let before = read(&mut pair.standby).await?;
    tokio::time::sleep(Duration::from_secs(seconds)).await;
    let after = read(&mut pair.standby).await?;
    let puts = load.stop().await? as f64;
    let puts = puts * seconds as f64 / (SETTLED_AFTER.as_secs() + seconds) as f64;
    let each = |bytes: fn(&Reading) -> f64| (bytes(&after) - bytes(&before)) / puts;
    println!(
        "--revisions {revisions}: {:.0} puts/s of 256 bytes, {:.0} revisions/s; per put \
         {:.0} bytes of log, {:.0} bytes written to disk; the database grows by {:.1} GB/h",
        puts / seconds as f64,
        (after.revision - before.revision) / seconds as f64,
        each(|reading| reading.log_bytes),
        each(|reading| reading.disk_bytes),
        each(|reading| reading.database_bytes) * f64::from(PUTS_PER_SECOND) * 3600.0 / 1e9,
    );
    ensure!(puts > 0.0, "nothing was written");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn measure_the_cost_of_preserving_revisions() -> Result<()> {
    for revisions in ["same", "any"] {
        Box::pin(costs(revisions)).await?;
    }
    Ok(())
}
