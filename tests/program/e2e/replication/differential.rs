//! Runs a random workload on a real primary, then compares the standby and etcd-syncer's primary
//! state with the primary.

use std::cell::Cell;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::{
    Cluster, Counters, PATIENCE, Pair, Version, Workload, cases, eventually,
};
use serde_json::Value;

use super::snapshot_install::stop_and_compare;

/// The minimum number of operations per run, unless `ETCD_SYNCER_TEST_OPERATIONS` is set.
const OPERATIONS: usize = 2_000;

fn setting(name: &str, default: usize) -> usize {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

/// Runs 8 clients on 500 keys, until they have sent `operations` and `may_end` is set.
async fn work(
    endpoints: Vec<String>,
    seed: u64,
    operations: usize,
    may_end: &Cell<bool>,
) -> Result<Counters> {
    let workload = |round: u64| Workload::new(seed + round).clients(8).keys(500);
    let main = workload(0).operations(operations);
    let mut counters = main.run_on(endpoints.clone()).await?;
    for round in (1..).take_while(|_| !may_end.get()) {
        let extra = workload(round).operations(200).pause(Duration::from_millis(50));
        counters.add(&extra.run_on(endpoints.clone()).await?);
    }
    Ok(counters)
}

/// Kills and restarts the leader, once the workload has created 200 more revisions.
async fn kill_leader(primary: &mut Cluster) -> Result<()> {
    let mut target = None;
    eventually("the workload progresses", PATIENCE, async || {
        let response = primary.client().await?.get("any", None).await?;
        let revision = response.header().context("no header")?.revision();
        ensure!(revision >= *target.get_or_insert(revision + 200), "at revision {revision}");
        Ok(())
    })
    .await?;
    let leader = primary.leader().await?;
    primary.kill(leader)?;
    eventually("a new leader", PATIENCE, async || primary.leader().await).await?;
    primary.restart(leader).await
}

/// Kills the leader twice during the workload.
pub(crate) async fn differential(from: Version, to: Version, seed: u64) -> Result<()> {
    let operations = setting("ETCD_SYNCER_TEST_OPERATIONS", OPERATIONS);
    let seed = setting("ETCD_SYNCER_TEST_SEED", usize::try_from(seed)?) as u64;
    println!("{from:?} -> {to:?}: seed {seed}, {operations} operations");
    let directory = tempfile::tempdir()?;
    let dump = directory.path().join("state").display().to_string();
    let pair = Pair::builder(Cluster::builder(from).members(3), to);
    let mut pair = pair.args(["--dump-state", &dump, "--check-every=1s"]).start().await?;

    let may_end = Cell::new(false);
    let working = Box::pin(work(pair.primary.client_endpoints(), seed, operations, &may_end));
    let killing = Box::pin(async {
        for _ in 0..2 {
            kill_leader(&mut pair.primary).await?;
        }
        may_end.set(true);
        anyhow::Ok(())
    });
    let (counters, ()) = tokio::try_join!(working, killing)?;
    println!("{from:?} -> {to:?}: {counters:?}");

    pair.wait_same().await?;
    let status = pair.wait_in_sync().await?;
    println!("{from:?} -> {to:?}: {}", status["batches"]);
    let is_complete = |status: &Value| status["check"]["keys"] == status["primary_state"]["keys"];
    pair.syncer.wait_status("all keys are compared", PATIENCE, is_complete).await?;
    ensure!(!pair.syncer.has_logged("keys-differ")?, "{}", pair.syncer.log()?);
    stop_and_compare(&mut pair, &dump).await
}

/// Replicates from the oldest etcd version to the newest. `ETCD_SYNCER_TEST_RELEASES=all` adds the
/// other pairs.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn random_work() -> Result<()> {
    let pairs = [
        (Version::V3_4, Version::V3_7, 347),
        (Version::V3_4, Version::V3_4, 34),
        (Version::V3_5, Version::V3_5, 35),
        (Version::V3_6, Version::V3_6, 36),
        (Version::V3_7, Version::V3_7, 37),
        (Version::V3_7, Version::V3_5, 375),
    ];
    for (from, to, seed) in cases(&pairs) {
        Box::pin(differential(*from, *to, *seed)).await?;
    }
    Ok(())
}
