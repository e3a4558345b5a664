//! Tests large snapshots, long outages of etcd-syncer and rolling restarts of the primary. Each
//! test prints the cost, and checks that the clusters are equal afterwards.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_client::{Txn, TxnOp};
use etcd_syncer_harness::{
    Cluster, Pair, Syncer, Version, at_one_revision, attach, attach_within, clusters, connect,
    merged, put_last, wait_same_keys_and_values,
};
use serde_json::Value;
use tokio::task::JoinHandle;

use crate::settings::{outage_duration, setting, sized};

const VALUE_BYTES: usize = 256;
/// etcd 3.4 retains 5,000 log entries, and `large` makes it compact after every 1,000.
const ENTRIES_UNTIL_COMPACTED: usize = 6_500;
const PUTS_PER_TXN: usize = 128;
const EQUAL_WITHIN: Duration = Duration::from_secs(300);

fn value(seed: usize) -> Vec<u8> {
    let mut rng = fastrand::Rng::with_seed(seed as u64);
    (0..VALUE_BYTES).map(|_| rng.u8(..)).collect()
}

/// Fills a primary using large transactions.
pub(crate) async fn fill(primary: &Cluster, keys: usize) -> Result<()> {
    let started = Instant::now();
    let mut workers = Vec::new();
    for worker in 0..4 {
        let mut client = primary.client().await?;
        workers.push(tokio::spawn(async move {
            let mut key = worker;
            while key < keys {
                let mut puts = Vec::new();
                while key < keys && puts.len() < PUTS_PER_TXN {
                    puts.push(TxnOp::put(format!("registry/pods/{key:08}"), value(key), None));
                    key += 4;
                }
                client.txn(Txn::new().and_then(puts)).await?;
            }
            anyhow::Ok(())
        }));
    }
    for worker in workers {
        worker.await??;
    }
    println!("{keys} keys written in {:.1} s", started.elapsed().as_secs_f64());
    Ok(())
}

/// Writes at a fixed rate until stopped.
pub(crate) struct Load {
    stop: Arc<AtomicBool>,
    done: Arc<AtomicU64>,
    working: JoinHandle<Result<()>>,
}

impl Load {
    pub(crate) fn start(primary: &Cluster, per_second: u32, keys: usize) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let done = Arc::new(AtomicU64::new(0));
        let endpoints = primary.client_endpoints();
        let stopped = Arc::clone(&stop);
        let counted = Arc::clone(&done);
        let working = tokio::spawn(async move {
            let client = connect(&endpoints).await?;
            let mut ticks = tokio::time::interval(Duration::from_millis(10));
            let mut number = 0_usize;
            let each = usize::try_from(per_second / 100)?.max(1);
            while !stopped.load(Ordering::Relaxed) {
                ticks.tick().await;
                let puts = (0..each).map(|i| {
                    let mut client = client.clone();
                    let key = format!("registry/pods/{:08}", (number + i) * 7919 % keys);
                    let value = value(number + i);
                    async move { client.put(key, value, None).await }
                });
                // Some puts fail while a member restarts; count only the successful ones.
                for put in futures_util::future::join_all(puts).await {
                    if put.is_ok() {
                        counted.fetch_add(1, Ordering::Relaxed);
                    }
                }
                number += each;
            }
            Ok(())
        });
        Self { stop, done, working }
    }

    pub(crate) async fn stop(self) -> Result<u64> {
        self.stop.store(true, Ordering::Relaxed);
        self.working.await??;
        Ok(self.done.load(Ordering::Relaxed))
    }
}

async fn wait_equal(primary: &Cluster, standby: &Cluster, syncer: &Syncer) -> Result<()> {
    let same = wait_same_keys_and_values(primary, standby, EQUAL_WITHIN).await;
    same.with_context(|| syncer.log().unwrap_or_default())
}

fn is_streaming(status: &Value) -> bool {
    status["phase"] == "streaming" && status["raft"]["durable"].as_u64() > Some(0)
}

async fn measure_restart(syncer: &mut Syncer, what: &str) -> Result<()> {
    syncer.kill()?;
    let started = Instant::now();
    syncer.respawn()?;
    syncer
        .wait_status("the first batch", Duration::from_secs(60), |status| {
            status["batches"]["written"].as_u64() > Some(0)
        })
        .await?;
    let took = started.elapsed();
    println!("{what}: first batch {:.2} s after a kill", took.as_secs_f64());
    ensure!(took < Duration::from_secs(2), "{:.2} s until the first batch", took.as_secs_f64());
    Ok(())
}

/// Attaches under load to a large primary whose raft log is compacted.
async fn large(version: Version) -> Result<()> {
    let keys = setting("KEYS", sized(1_000_000, 50_000))?;
    println!("{version:?}: {keys} keys of {VALUE_BYTES} bytes");
    let quota = ["--quota-backend-bytes", "8589934592"];
    let cluster = || Cluster::builder(version).extra_args(quota);
    let (primary, standby) = clusters(cluster().snapshot_count(1_000), cluster()).await?;
    fill(&primary, keys).await?;
    let client = primary.client().await?;
    for _ in keys / PUTS_PER_TXN..ENTRIES_UNTIL_COMPACTED {
        put_last(&client).await?;
    }
    let load = Load::start(&primary, 500, keys);
    let (mut syncer, took) =
        attach_within(&primary, Syncer::builder(&primary, &standby)?, Duration::from_secs(300))
            .await?;
    println!("{version:?}: streaming {:.1} s after the start", took.as_secs_f64());
    println!("{version:?}: {}", syncer.installations()?.join("\n"));
    println!("{version:?}: peak memory {} MiB", syncer.peak_rss_bytes()? >> 20);
    tokio::time::sleep(Duration::from_secs(3)).await;
    let status = syncer.status().await?;
    println!("{version:?}: lag {}, snapshot {}", status["lag"], status["snapshot"]);
    println!("{version:?}: {}", status["primary_state"]);
    measure_restart(&mut syncer, &format!("{version:?}")).await?;
    let writes = load.stop().await?;
    wait_equal(&primary, &standby, &syncer).await?;
    let count = syncer.installations()?.len();
    println!("{version:?}: equal after {writes} writes meanwhile, {count} snapshots");
    ensure!(count == 1, "{count} snapshots instead of one: {}", syncer.log()?);
    Ok(())
}

/// Stops the instance for a minute under 2,000 writes/s, and expects this number of snapshots.
async fn long_outage(version: Version, expected: usize) -> Result<()> {
    let keys = setting("KEYS", sized(200_000, 20_000))?;
    let changing = 20_000;
    let mut builder = Cluster::builder(version).members(3);
    if expected == 0 {
        // A minute of writes exceeds what etcd 3.5 retains by default.
        builder = builder.snapshot_count(200_000);
    }
    let (primary, standby) = clusters(builder, version).await?;
    fill(&primary, keys).await?;
    let mut syncer = attach(&primary, &standby, &[]).await?;
    // A leader postpones log compaction for 30 seconds after it has sent a snapshot.
    tokio::time::sleep(Duration::from_secs(32)).await;
    let before = syncer.installations()?.len();
    let load = Load::start(&primary, 2_000, changing);
    tokio::time::sleep(Duration::from_secs(3)).await;
    syncer.kill()?;
    tokio::time::sleep(outage_duration(sized(60, 20))?).await;
    let started = Instant::now();
    syncer.respawn()?;
    syncer
        .wait_status("the stream to catch up", Duration::from_secs(120), |status| {
            is_streaming(status) && status["lag"]["entries"].as_u64() < Some(1_000)
        })
        .await?;
    println!("{version:?}: caught up in {:.1} s", started.elapsed().as_secs_f64());
    let writes = load.stop().await?;
    wait_equal(&primary, &standby, &syncer).await?;
    let snapshots = syncer.installations()?.split_off(before);
    println!("{version:?}: equal after {writes} writes; {}", snapshots.join("\n"));
    ensure!(snapshots.len() == expected, "{} snapshots: {}", snapshots.len(), syncer.log()?);
    for snapshot in &snapshots {
        let puts = snapshot.split(' ').find_map(|word| word.strip_prefix("puts="));
        let puts: usize = puts.context("no count of puts")?.parse()?;
        ensure!(puts <= changing, "{puts} written where {changing} keys changed at most");
    }
    Ok(())
}

/// Stops the instance until the raft log is compacted, with a limit that allows exact replay.
/// Afterwards every field of every key must be as if there had been no outage, except for up to two
/// keys whose revisions were merged.
async fn exact_replay_after_outage(version: Version) -> Result<()> {
    let pair = Pair::builder(version, Version::V3_6).args(["--exact-replay-max=1h"]);
    let Pair { mut syncer, primary, standby } = Box::pin(pair.start()).await?;
    let load = Load::start(&primary, 500, 2_000);
    tokio::time::sleep(Duration::from_secs(5)).await;
    syncer.kill()?;
    tokio::time::sleep(outage_duration(sized(300, 40))?).await;
    let started = Instant::now();
    syncer.respawn()?;
    let is_close = |status: &Value| {
        let lag = status["lag"]["entries"].as_u64();
        is_streaming(status) && lag.is_some_and(|entries| entries < 100)
    };
    let closing = syncer.wait_status("the stream to catch up", EQUAL_WITHIN, is_close);
    closing.await?;
    println!("{version:?}: caught up in {:.1?}", started.elapsed());
    let writes = load.stop().await?;
    let one = primary.client().await?;
    let other = standby.client().await?;
    let (revision, keys, copies) = at_one_revision(&one, &other, EQUAL_WITHIN).await?;
    let installations = syncer.installations()?;
    println!("{version:?}: {writes} writes, both at revision {revision}; {installations:?}");
    ensure!(!installations.is_empty(), "the raft log was not compacted");
    // If the last entry before the kill had no revision, writing it used up a standby revision, and
    // two revisions were then merged.
    let merged = merged(&keys, &copies)?;
    ensure!(merged.len() <= 2, "{merged:?}");
    Ok(())
}

/// Restarts all members one after the other under 1,000 writes/s.
async fn rolling_restart(version: Version) -> Result<()> {
    let keys = 20_000;
    let (mut primary, standby) = clusters(Cluster::builder(version).members(3), version).await?;
    fill(&primary, keys).await?;
    let syncer = attach(&primary, &standby, &[]).await?;
    let before = syncer.installations()?.len();
    let load = Load::start(&primary, 1_000, keys);
    for member in 0..primary.size() {
        tokio::time::sleep(Duration::from_secs(5)).await;
        primary.stop(member).await?;
        primary.restart(member).await?;
    }
    tokio::time::sleep(Duration::from_secs(5)).await;
    let writes = load.stop().await?;
    wait_equal(&primary, &standby, &syncer).await?;
    let snapshots = syncer.installations()?.split_off(before);
    let count = snapshots.len();
    println!("{version:?}: equal after {writes} writes and three restarts, {count} snapshots");
    println!("{}", snapshots.join("\n"));
    Ok(())
}

macro_rules! soak {
    ($name:ident, $body:expr) => {
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn $name() -> Result<()> {
            $body.await
        }
    };
}

soak!(a_large_primary_is_attached_3_4, large(Version::V3_4));
soak!(a_large_primary_is_attached_3_6, large(Version::V3_6));
soak!(a_large_primary_is_attached_3_7, large(Version::V3_7));
soak!(long_outage_needs_a_snapshot_3_7, long_outage(Version::V3_7, 1));
soak!(long_outage_needs_no_snapshot_3_5, long_outage(Version::V3_5, 0));
soak!(revisions_survive_an_outage_3_7, exact_replay_after_outage(Version::V3_7));
soak!(a_rolling_restart_3_6, rolling_restart(Version::V3_6));
soak!(a_rolling_restart_3_7, rolling_restart(Version::V3_7));
