//! Runs a random workload on a real primary, then compares the standby and etcd-syncer's primary
//! state with the primary.

use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::Value;

use crate::harness::state_dump::{Dump, assert_same_state};
use crate::harness::{
    Cluster, Version, Workload, assert_same_keys_and_values, assert_same_leases, attach, cases,
    eventually, wait_same_keys_and_values,
};

/// Operations per run, unless `ETCD_SYNCER_TEST_OPERATIONS` is set.
const OPERATIONS: usize = 5_000;

fn setting(name: &str, default: usize) -> usize {
    std::env::var(name)
        .ok()
        .and_then(|text| text.parse().ok())
        .unwrap_or(default)
}

/// Runs 8 clients on 500 keys, and kills the leader twice meanwhile.
async fn differential(from: Version, to: Version, seed: u64) -> Result<()> {
    let operations = setting("ETCD_SYNCER_TEST_OPERATIONS", OPERATIONS);
    let seed = setting("ETCD_SYNCER_TEST_SEED", usize::try_from(seed)?) as u64;
    println!("{from:?} -> {to:?}: seed {seed}, {operations} operations");
    let mut primary = Cluster::builder(from).members(3).start().await?;
    let standby = Cluster::builder(to).start().await?;
    let dump = tempfile::tempdir()?;
    let dump_file = dump.path().join("state");
    let file = dump_file.to_str().context("a path")?;
    let args = ["--dump-state", file, "--check-every=1s"];
    let mut syncer = attach(&primary, &standby, &args).await?;

    let work = Workload::new(seed)
        .clients(8)
        .operations(operations)
        .keys(500);
    let mut working = tokio::spawn(work.run_on(primary.client_endpoints()));
    for _ in 0..2 {
        if tokio::time::timeout(Duration::from_millis(1_500), &mut working)
            .await
            .is_ok()
        {
            panic!("the work ended before both leaders were killed: ask for more operations");
        }
        let leader = primary.leader().await?;
        primary.kill(leader)?;
        eventually("a new leader", Duration::from_secs(60), async || {
            primary.leader().await
        })
        .await?;
        primary.restart(leader).await?;
    }
    let counters = working.await??;
    println!("{from:?} -> {to:?}: {counters:?}");

    wait_same_keys_and_values(&primary, &standby, Duration::from_secs(180)).await?;
    let client = primary.client().await?;
    let (revision, _) = crate::harness::read_keys(&client).await?;
    let last = syncer
        .wait_status("the last revision", Duration::from_secs(60), |status| {
            status["revision"]["primary"].as_i64() == Some(revision)
        })
        .await?;
    println!("{from:?} -> {to:?}: {}", last["batches"]);
    let check = |status: &Value| status["check"]["keys"] == status["primary_state"]["keys"];
    syncer
        .wait_status("a comparison of all keys", Duration::from_secs(60), check)
        .await?;
    assert!(
        !syncer.log()?.contains("another client changed keys"),
        "nobody else writes to the standby"
    );
    syncer.terminate()?;
    let code = syncer.wait_exit(Duration::from_secs(60)).await?;
    assert_eq!(code, Some(0), "{}", syncer.log()?);
    assert_same_keys_and_values(&primary, &standby).await?;
    assert_same_leases(&primary, &standby).await?;
    assert_same_state(&Dump::read(&dump_file)?, &primary).await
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
