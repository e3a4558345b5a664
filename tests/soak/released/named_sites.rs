//! A stream of the earlier release adopts `sites` by an edit of its file and a restart.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::Direction::{self, Forward, Reverse};
use etcd_syncer_harness::{Installation, Version, key_differences, read_keys};

use super::{Writers, old_binary};

const PAUSES: usize = 7;
const LOAD_BEFORE_SWITCHOVER: Duration = Duration::from_secs(3);

/// Changes the file to the peer URL and the data directory of the reversed instance.
async fn take_over_reversed_instance(pair: &Installation) -> Result<()> {
    let members = pair.b.member_list().await?;
    let learner = members.iter().find(|member| member.is_learner());
    let url = &learner.context("no learner")?.peer_urls()[0];
    pair.edit_file(|text| {
        let text = text.replace("data-dir: data", "data-dir: data/reverse");
        let others = text.lines().filter(|line| !line.starts_with("advertise-peer-url"));
        format!("advertise-peer-url: {url}\n{}", Vec::from_iter(others).join("\n"))
    })
}

async fn adopt(direction: Direction) -> Result<()> {
    let mut pair = Box::pin(Installation::production_of(&old_binary()?, Version::V3_6)).await?;
    if direction == Reverse {
        pair.run(Forward, "switch --yes").await?;
        pair.run(Reverse, "switch --back --yes").await?;
        pair.start_instance(Reverse)?;
    }
    pair.wait_replicating(direction).await?;

    let writers = Writers::start(pair.primary(direction)).await?;
    pair.stop_instance(Reverse).await?;
    pair.stop_instance(Forward).await?;
    pair.upgrade();
    std::fs::copy(pair.directory().join("etcd-syncer.yaml"), pair.directory().join("flat.yaml"))?;
    if direction == Reverse {
        take_over_reversed_instance(&pair).await?;
    }
    let logged = pair.log(Forward).len();
    pair.adopt_sites()?;
    // From here on, `Forward` only means that no command gets --reverse.
    pair.start_instance(Forward)?;
    pair.wait_status(Forward).await?;
    ensure!(writers.stop().await? > 0);
    pair.run(Forward, "check").await?;
    let log = &pair.log(Forward)[logged..];
    ensure!(!log.contains("snapshot-installed"), "{log}");

    let (_, before) = read_keys(&pair.primary(direction).client().await?).await?;
    let mut moves = [("b", "a"), ("a", "b")];
    if direction == Reverse {
        pair.run(Forward, "detach --yes --config=flat.yaml").await?;
        moves.reverse();
    }
    for (to, from) in moves {
        pair.run(Forward, &format!("switch --yes --to {to}")).await?;
        pair.run(Forward, &format!("rejoin --yes {from}")).await?;
        pair.wait_status(Forward).await?;
        pair.run(Forward, "check").await?;
    }
    let (_, after) = read_keys(&pair.primary(direction).client().await?).await?;
    let differences = key_differences(&before, &after);
    ensure!(differences.is_empty(), "{differences:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs ETCD_SYNCER_TEST_OLD_BINARY"]
async fn a_forward_stream_adopts_sites_without_a_new_copy() -> Result<()> {
    Box::pin(adopt(Forward)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs ETCD_SYNCER_TEST_OLD_BINARY"]
async fn a_reversed_stream_adopts_sites_without_a_new_copy() -> Result<()> {
    Box::pin(adopt(Reverse)).await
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
