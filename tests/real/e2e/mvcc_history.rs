//! Tests that after a backlog an aligned standby either has the primary's MVCC history, or cancels
//! the watches that need the merged revisions. Also tests promotions during a backlog.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_client::{Client, GetOptions, Txn, TxnOp, WatchOptions};
use futures_util::future::try_join_all;
use serde_json::Value;

use crate::harness::{
    Cluster, Syncer, Version, at_one_revision, attach, attach_seeded, cases, command, read_keys,
    report,
};

const SOON: Duration = Duration::from_secs(60);
const CLIENTS: usize = 16;

/// Sends `count` puts and deletes on 100 keys from concurrent clients. Returns the last revision.
pub(super) async fn burst(client: &Client, count: usize) -> Result<i64> {
    let write = async |first: usize| {
        let mut kv = client.kv_client();
        for number in (first..count).step_by(CLIENTS) {
            let key = format!("k/{:02}", number * 31 % 100);
            match number % 7 {
                0 => drop(kv.delete(key, None).await?),
                _ => drop(kv.put(key, number.to_string(), None).await?),
            }
        }
        anyhow::Ok(())
    };
    try_join_all((0..CLIENTS).map(write)).await?;
    Ok(read_keys(client).await?.0)
}

/// Returns all fields of the events from `first` to `last`, or `None` if `first` is compacted.
pub(super) async fn events(client: &Client, first: i64, last: i64) -> Result<Option<Vec<String>>> {
    let options = WatchOptions::new().with_prefix().with_start_revision(first);
    let mut watch = client.watch_client().watch("k/", Some(options)).await?;
    let mut all = Vec::new();
    loop {
        let response = tokio::time::timeout(SOON, watch.message()).await??;
        let response = response.context("the watch has ended")?;
        if response.compact_revision() > 0 {
            return Ok(None);
        }
        for event in response.events() {
            all.push(format!("{event:?}"));
            if event.kv().context("no key")?.mod_revision() >= last {
                return Ok(Some(all));
            }
        }
    }
}

/// Returns a primary, a seeded standby and a stopped instance. With `cuts_log` the primary compacts
/// its raft log early, so the instance will need a snapshot.
pub(super) async fn seeded_with_stopped_instance(
    version: Version,
    cuts_log: bool,
) -> Result<(Cluster, Cluster, Syncer)> {
    let mut primary = Cluster::builder(version);
    if cuts_log {
        primary = primary.snapshot_count(100).catch_up_entries(100);
    }
    let standby = Cluster::builder(version).start();
    let (primary, mut standby) = tokio::try_join!(primary.start(), standby)?;
    primary.client().await?.put("k/first", "", None).await?;
    let mut syncer = attach_seeded(&primary, &mut standby).await?;
    // The entry that added the learner is buffered until the next revision. The shutdown must not
    // spend a revision on it.
    let index = primary.status(0).await?.raft_index();
    let has_it = |status: &Value| status["raft"]["applied"].as_u64() >= Some(index);
    syncer.wait_status("its own addition", SOON, has_it).await?;
    syncer.terminate()?;
    syncer.wait_exit(SOON).await?;
    Ok((primary, standby, syncer))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn standby_has_the_same_events_after_a_backlog() -> Result<()> {
    for (version, cuts_log) in cases(&[
        (Version::V3_6, false),
        (Version::V3_4, false),
        (Version::V3_5, false),
        (Version::V3_7, true),
    ]) {
        let (primary, standby, mut syncer) =
            Box::pin(seeded_with_stopped_instance(*version, *cuts_log)).await?;
        let (one, other) = (primary.client().await?, standby.client().await?);
        let last = burst(&one, 2_000).await?;
        // The machine's speed must not decide whether revisions are merged.
        syncer.respawn_with(["--exact-replay-max=10m"])?;
        at_one_revision(&one, &other, 3 * SOON).await?;
        let urls = primary.endpoints();
        let done = report("switch", &standby, &["--yes", "--primary-endpoints", &urls]).await?;
        ensure!(done["clients"] == "same", "{done}\n{}", syncer.log()?);
        let wanted = events(&one, 2, last).await?;
        ensure!(wanted.is_some() && events(&other, 2, last).await? == wanted);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn merged_revisions_are_compacted_before_clients_arrive() -> Result<()> {
    let (primary, standby, mut syncer) =
        Box::pin(seeded_with_stopped_instance(Version::V3_5, false)).await?;
    let (one, mut other) = (primary.client().await?, standby.client().await?);
    let merged = burst(&one, 2_000).await?;
    syncer.add_arg("--exact-replay-max=0s");
    syncer.respawn()?;
    at_one_revision(&one, &other, SOON).await?;
    let names_them = |status: &Value| status["revision"]["merged"][1] == merged;
    syncer
        .wait_status("merged revisions", SOON, names_them)
        .await?;
    let metric = syncer.metric("etcd_syncer_standby_merged_revision").await?;
    ensure!(metric == merged as f64, "{metric}");
    let log = syncer.log()?;
    ensure!(log.matches("merging revisions").count() == 1, "{log}");
    for number in 0..5 {
        one.kv_client()
            .put("k/late", number.to_string(), None)
            .await?;
    }

    let urls = primary.endpoints();
    let dry = command(
        "switch",
        &standby,
        &["--dry-run", "--json", "--primary-endpoints", &urls],
    )
    .await?;
    ensure!(serde_json::from_slice::<Value>(&dry.stdout)?["clients"] == "merged");
    let printed = String::from_utf8_lossy(&dry.stderr);
    ensure!(printed.contains("revisions were merged"), "{printed}");
    let done = report("switch", &standby, &["--yes", "--primary-endpoints", &urls]).await?;
    ensure!(done["clients"] == "merged", "{done}");
    ensure!(events(&other, merged, merged).await?.is_none());
    let old = other
        .get("k/first", Some(GetOptions::new().with_revision(merged)))
        .await;
    ensure!(old.is_err_and(|error| error.to_string().contains("compacted")));
    let wanted = events(&one, merged + 1, merged + 5).await?;
    ensure!(wanted.is_some() && events(&other, merged + 1, merged + 5).await? == wanted);
    Ok(())
}

/// The primary is lost, and the only copy of its snapshot is in the instance's data directory.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn promotion_finishes_the_replay_of_a_snapshot_history() -> Result<()> {
    let (mut primary, standby, mut syncer) =
        Box::pin(seeded_with_stopped_instance(Version::V3_6, true)).await?;
    let client = primary.client().await?;
    let last = burst(&client, 6_000).await?;
    let (_, keys) = read_keys(&client).await?;
    syncer.add_arg("--exact-replay-max=1h");
    syncer.respawn()?;
    let replays = |status: &Value| {
        let stage = status["snapshot"]["stage"].as_str();
        stage.is_some_and(|stage| stage.contains("can be promoted"))
            && status["loss"].to_string().contains("can be promoted")
    };
    syncer.wait_status("a replay", SOON, replays).await?;
    primary.kill(0)?;
    let done = report("promote", &standby, &["--yes"]).await?;
    ensure!(done["revision"] == last, "{done}");
    let (_, mut copies) = read_keys(&standby.client().await?).await?;
    copies.retain(|key, _| key.starts_with(b"k/"));
    let values = copies.iter().map(|(key, copy)| (key, &copy.value));
    ensure!(values.eq(keys.iter().map(|(key, stored)| (key, &stored.value))));
    Ok(())
}

/// Until the instance has written the snapshot's whole difference, the standby is inconsistent.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn promotion_waits_for_a_snapshot_installation() -> Result<()> {
    let (mut primary, standby, mut syncer) =
        Box::pin(seeded_with_stopped_instance(Version::V3_6, true)).await?;
    let mut client = primary.client().await?;
    for round in 0..250 {
        let puts = (0..8).map(|number| TxnOp::put(format!("k/{round}/{number}"), "", None));
        client
            .txn(Txn::new().and_then(Vec::from_iter(puts)))
            .await?;
    }
    let (last, _) = read_keys(&client).await?;
    client.compact(last, None).await?;
    syncer.add_arg("--batch-bytes-max=1");
    syncer.respawn()?;
    let writes = |status: &Value| status["snapshot"]["puts"].as_u64() > Some(0);
    syncer.wait_status("a difference", SOON, writes).await?;
    primary.kill(0)?;
    let done = report("promote", &standby, &["--yes"]).await?;
    ensure!(done["revision"] == last, "{done}");
    Ok(())
}

/// The checkpoint does not advance while the standby hashes the users' passwords.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_promotion_waits_for_a_backlog_of_users() -> Result<()> {
    let cluster = |cost| {
        Cluster::builder(Version::V3_6)
            .extra_args(["--bcrypt-cost", cost])
            .start()
    };
    let (mut primary, standby) = tokio::try_join!(cluster("4"), cluster("12"))?;
    let mut syncer = attach(&primary, &standby, &["--revisions=any"]).await?;
    let mut client = primary.client().await?;
    // After the first user, the instance knows which etcd version's rules apply to adding users.
    client.user_add("first", "password", None).await?;
    let index = primary.status(0).await?.raft_index();
    let is_written = |status: &Value| status["raft"]["durable"].as_u64() >= Some(index);
    syncer
        .wait_status("the first user", SOON, is_written)
        .await?;
    for number in 0..16 {
        client
            .user_add(format!("user-{number}"), "password", None)
            .await?;
    }
    client.put("last", "", None).await?;
    let index = primary.status(0).await?.raft_index();
    let has_all = |status: &Value| status["raft"]["committed"].as_u64() >= Some(index);
    syncer.wait_status("all entries", SOON, has_all).await?;
    primary.kill(0)?;
    let done = report("promote", &standby, &["--yes"]).await?;
    ensure!(done["index"] == index, "{done}\n{}", syncer.log()?);
    Ok(())
}
