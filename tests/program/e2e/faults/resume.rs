//! Tests that an instance that is killed at any moment resumes from its checkpoint, and applies
//! each change exactly once.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_client::{Client, DeleteOptions, EventType, PutOptions, Txn, TxnOp, WatchOptions};
use etcd_syncer_harness::{Cluster, Login, PATIENCE, Pair, Version, cases};

use crate::e2e::replication::snapshot_install::{stop, stop_and_compare};

/// How many times the instance is killed, unless `ETCD_SYNCER_TEST_KILLS` is set.
const KILLS: usize = 8;
const KEYS: usize = 60;
const CLIENTS: usize = 4;

/// Sends puts, deletes, range deletes, transactions and leased puts. Each request has a unique
/// value.
async fn work(mut client: Client, number: usize, is_done: Arc<AtomicBool>) -> Result<usize> {
    let mut rng = fastrand::Rng::with_seed(number as u64);
    let mut done = 0;
    let lease = client.lease_grant(3600, None).await?.id();
    while !is_done.load(Ordering::Relaxed) {
        let mut key = || format!("k/{:03}", rng.usize(..KEYS));
        let one = key();
        let two = key();
        let value = format!("{number}-{done}");
        match done % 10 {
            0 => {
                client.delete(one, None).await?;
            }
            1 => {
                let from = one.clone().min(two.clone());
                let to = one.max(two);
                let range = DeleteOptions::new().with_range(to);
                client.delete(from, Some(range)).await?;
            }
            2 | 3 if one != two => {
                let puts = [one, two].map(|key| TxnOp::put(key, value.clone(), None));
                client.txn(Txn::new().and_then(puts.to_vec())).await?;
            }
            4 => {
                let leased = PutOptions::new().with_lease(lease);
                client.put(one, value, Some(leased)).await?;
            }
            _ => {
                client.put(one, value, None).await?;
            }
        }
        done += 1;
        // Limits the backlog that builds up while the instance is down.
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    Ok(done)
}

type Histories = BTreeMap<Vec<u8>, Vec<Option<Vec<u8>>>>;

/// Returns the events of each key under `k/`, in order.
async fn histories(cluster: &Cluster) -> Result<Histories> {
    let mut client = cluster.client().await?;
    let end = client.put("k-end", "", None).await?;
    let end = end.header().context("a header")?.revision();
    let options =
        WatchOptions::new().with_range("k0").with_start_revision(1).with_progress_notify();
    let mut stream = client.watch("k", Some(options)).await?;
    let mut histories = Histories::new();
    loop {
        let response = tokio::time::timeout(PATIENCE, stream.message()).await??;
        let response = response.context("the watch ended")?;
        ensure!(!response.canceled(), "the history was compacted");
        for event in response.events() {
            let kv = event.kv().context("an event without a key")?;
            if kv.key() == b"k-end" {
                if kv.mod_revision() == end {
                    return Ok(histories);
                }
                continue;
            }
            let value = (event.event_type() == EventType::Put).then(|| kv.value().to_vec());
            histories.entry(kv.key().to_vec()).or_default().push(value);
        }
    }
}

pub(crate) async fn killed(from: Version, to: Version, seed: u64) -> Result<()> {
    let kills = std::env::var("ETCD_SYNCER_TEST_KILLS");
    let kills = kills.ok().map_or(Ok(KILLS), |kills| kills.parse())?;
    println!("{from:?} -> {to:?}: seed {seed}, {kills} kills");
    let mut rng = fastrand::Rng::with_seed(seed);
    // The primary keeps its whole log, so no restart needs a snapshot, however long it takes.
    let cluster = |version| Cluster::builder(version).secured(Login::Certificates);
    let primary = cluster(from).snapshot_count(1_000_000);
    let directory = tempfile::tempdir()?;
    let dump = directory.path().join("state").display().to_string();
    let args = ["--history=keep", "--exact-replay-max=24h", "--dump-state", &dump];
    let mut pair = Pair::builder(primary, cluster(to)).args(args).start().await?;
    let is_done = Arc::new(AtomicBool::new(false));
    let mut working = Vec::new();
    for number in 0..CLIENTS {
        working.push(tokio::spawn(work(
            pair.primary.client().await?,
            number,
            Arc::clone(&is_done),
        )));
    }
    for kill in 0..kills {
        // Randomises the moment of the kill.
        tokio::time::sleep(Duration::from_millis(rng.u64(50..1500))).await;
        if kill % 4 == 3 {
            // A process that has not installed its signal handlers yet cannot exit cleanly.
            pair.syncer.wait_status("the instance has started", PATIENCE, |_| true).await?;
            stop(&mut pair.syncer).await?;
        } else {
            pair.syncer.kill()?;
        }
        pair.syncer.respawn()?;
    }
    is_done.store(true, Ordering::Relaxed);
    let mut done = 0;
    for worker in working {
        done += worker.await??;
    }
    println!("{from:?} -> {to:?}: {done} operations");
    stop_and_compare(&mut pair, &dump).await?;
    let expected = histories(&pair.primary).await?;
    let actual = histories(&pair.standby).await?;
    for (key, events) in &expected {
        let replicated = actual.get(key).map(Vec::as_slice).unwrap_or_default();
        ensure!(
            replicated == events,
            "{}: a change was lost or repeated",
            String::from_utf8_lossy(key)
        );
    }
    ensure!(expected.len() == actual.len(), "the standby had extra keys");
    ensure!(pair.syncer.has_logged("resuming")?, "{}", pair.syncer.log()?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_change_is_applied_exactly_once_across_kills() -> Result<()> {
    let pairs = [(Version::V3_5, Version::V3_7, 5), (Version::V3_4, Version::V3_6, 4)];
    for (from, to, seed) in cases(&pairs) {
        Box::pin(killed(*from, *to, *seed)).await?;
    }
    Ok(())
}
