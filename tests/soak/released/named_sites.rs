//! A stream of the earlier release adopts `sites` by an edit of its file and a restart.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::Direction::{Forward, Reverse};
use etcd_syncer_harness::{Installation, PATIENCE, Process, Version, key_differences, read_keys};

use super::{Writers, old_binary};

const PAUSES: usize = 7;
const LOAD_BEFORE_SWITCHOVER: Duration = Duration::from_secs(3);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs ETCD_SYNCER_TEST_OLD_BINARY"]
async fn a_forward_stream_adopts_sites_without_a_new_copy() -> Result<()> {
    let mut pair = Box::pin(Installation::production_of(&old_binary()?, Version::V3_6)).await?;
    pair.wait_replicating(Forward).await?;

    let writers = Writers::start(&pair.a).await?;
    pair.stop_instance(Forward).await?;
    pair.upgrade();
    let logged = pair.log(Forward).len();
    pair.adopt_sites()?;
    pair.start_instance(Forward)?;
    pair.wait_status(Forward).await?;
    ensure!(writers.stop().await? > 0);
    pair.run(Forward, "check").await?;
    let log = &pair.log(Forward)[logged..];
    ensure!(!log.contains("snapshot-installed"), "{log}");

    let (_, before) = read_keys(&pair.a.client().await?).await?;
    for (to, from) in [("b", "a"), ("a", "b")] {
        pair.run(Forward, &format!("switch --yes --to {to}")).await?;
        pair.run(Forward, &format!("rejoin --yes {from}")).await?;
        pair.wait_status(Forward).await?;
        pair.run(Forward, "check").await?;
    }
    let (_, after) = read_keys(&pair.a.client().await?).await?;
    let differences = key_differences(&before, &after);
    ensure!(differences.is_empty(), "{differences:?}");
    Ok(())
}

/// The changelog's step for an instance that runs with `--reverse`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs ETCD_SYNCER_TEST_OLD_BINARY"]
async fn a_reversed_stream_adopts_sites_without_a_new_copy() -> Result<()> {
    let mut pair = Box::pin(Installation::production_of(&old_binary()?, Version::V3_6)).await?;
    pair.run(Forward, "switch --yes").await?;
    pair.run(Forward, "switch --back --reverse --yes").await?;
    let mut run = std::process::Command::new(old_binary()?);
    run.args(["run", "--reverse", "--config=etcd-syncer.yaml"]).current_dir(pair.directory());
    let mut reversed = Process::spawn("reversed", run, &pair.directory().join("reversed.log"))?;
    tokio::time::timeout(PATIENCE, pair.run(Forward, "status --reverse --wait")).await??;
    reversed.terminate(PATIENCE).await?;
    pair.run(Forward, "detach --reverse --yes").await?;

    pair.stop_instance(Forward).await?;
    pair.upgrade();
    pair.adopt_sites()?;
    pair.start_instance(Reverse)?;
    let report = pair.run(Reverse, "rejoin --yes --json a").await?;
    ensure!(serde_json::from_str::<serde_json::Value>(&report)?["keys_written"] == 0, "{report}");
    pair.wait_replicating(Reverse).await?;
    pair.run(Reverse, "switch --yes --to a").await?;
    pair.run(Forward, "rejoin --yes b").await?;
    pair.wait_replicating(Forward).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs ETCD_SYNCER_TEST_OLD_BINARY"]
async fn a_flat_stream_returns_from_a_failover_by_the_printed_steps() -> Result<()> {
    let mut pair = Box::pin(Installation::production_of(&old_binary()?, Version::V3_6)).await?;
    pair.wait_replicating(Forward).await?;
    Box::pin(pair.fail_over_and_return()).await
}

/// The seconds without writes in one switchover under load: by the earlier release with a flat
/// file, or by this one with `sites`.
async fn pause(adopts_sites: bool) -> Result<f64> {
    let mut pair = Box::pin(Installation::production_of(&old_binary()?, Version::V3_6)).await?;
    let mut switch = "switch --yes --json";
    if adopts_sites {
        pair.stop_instance(Forward).await?;
        pair.upgrade();
        pair.adopt_sites()?;
        pair.start_instance(Forward)?;
        switch = "switch --yes --json --to b";
    }
    pair.wait_replicating(Forward).await?;
    let _writers = Writers::start(pair.primary(Forward)).await?;
    tokio::time::sleep(LOAD_BEFORE_SWITCHOVER).await;
    let report: serde_json::Value = serde_json::from_str(&pair.run(Forward, switch).await?)?;
    report["seconds_without_writes"].as_f64().context("no pause")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs ETCD_SYNCER_TEST_OLD_BINARY"]
async fn sites_do_not_lengthen_the_pause_of_a_switchover() -> Result<()> {
    let mut earlier = Vec::new();
    let mut current = Vec::new();
    for _ in 0..PAUSES {
        earlier.push(Box::pin(pause(false)).await?);
        current.push(Box::pin(pause(true)).await?);
    }
    earlier.sort_by(f64::total_cmp);
    current.sort_by(f64::total_cmp);
    println!("pauses of the earlier release: {earlier:.3?} s; with sites: {current:.3?} s");
    // The median must lie within the spread of the earlier release, or below it.
    ensure!(current[PAUSES / 2] <= earlier[PAUSES - 1]);
    Ok(())
}
