//! Tests that after a backlog an aligned standby either has the primary's MVCC history, or cancels
//! the watches that need the merged revisions. Also tests promotions during a backlog.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_client::{Client, GetOptions, Txn, TxnOp, WatchOptions};
use etcd_syncer_harness::{
    Cluster, ClusterBuilder, Link, PATIENCE, Pair, STREAM, Source, Syncer, Version, assert_wording,
    at_one_revision, attach_within, cases, clusters, command, read_keys, report, seed,
};
use etcd_syncer_replica::LeaseSignal;
use etcd_syncer_replica::install::Stage;
use futures_util::future::try_join_all;
use serde_json::Value;

const CLIENTS: usize = 16;
/// How far a held instance advances at a time: a few transactions.
const STEP_BYTES: usize = 4_096;
/// Options with which an instance outlasts a paused link, and never merges revisions on its own.
pub(crate) const PATIENT: [&str; 3] =
    ["--exact-replay-max=1h", "--standby-timeout=1m", "--lock-ttl=1m"];

/// Sends `count` puts and deletes on 100 keys from concurrent clients. Returns the last revision.
pub(crate) async fn burst(client: &Client, count: usize) -> Result<i64> {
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
pub(crate) async fn events(client: &Client, first: i64, last: i64) -> Result<Option<Vec<String>>> {
    let options = WatchOptions::new().with_prefix().with_start_revision(first);
    let mut watch = client.watch_client().watch("k/", Some(options)).await?;
    let mut all = Vec::new();
    loop {
        let response = tokio::time::timeout(PATIENCE, watch.message()).await??;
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

fn primary_builder(version: Version, compacts_log: bool) -> ClusterBuilder {
    let primary = Cluster::builder(version);
    match compacts_log {
        true => primary.snapshot_count(100).catch_up_entries(100),
        false => primary,
    }
}

/// Stops the instance once it has applied the entry that added the learner. That entry is buffered
/// until the next revision, and the shutdown must not spend a revision on it.
async fn stop(pair: &mut Pair) -> Result<()> {
    let index = pair.primary.status(0).await?.raft_index();
    let is_applied = |status: &Value| status["raft"]["applied"].as_u64() >= Some(index);
    let syncer = &mut pair.syncer;
    syncer.wait_status("the last entry is applied", PATIENCE, is_applied).await?;
    syncer.terminate()?;
    syncer.wait_exit(PATIENCE).await.map(drop)
}

/// Returns a primary, a seeded standby and a stopped instance. With `compacts_log` the primary
/// compacts its raft log early, so the instance will need a snapshot.
pub(crate) async fn seeded_with_stopped_instance(
    version: Version,
    compacts_log: bool,
) -> Result<(Cluster, Cluster, Syncer)> {
    let pair = Pair::builder(primary_builder(version, compacts_log), version);
    let mut pair = pair.key("k/first", "").seeded().start().await?;
    stop(&mut pair).await?;
    Ok((pair.primary, pair.standby, pair.syncer))
}

/// Like [`seeded_with_stopped_instance`], with a paused link from the instance to the standby.
pub(crate) async fn behind_paused_link(
    version: Version,
    compacts_log: bool,
) -> Result<(Pair, Link)> {
    let (primary, mut standby) = clusters(primary_builder(version, compacts_log), version).await?;
    primary.client().await?.put("k/first", "", None).await?;
    Box::pin(seed(&primary, &mut standby, &[])).await?;
    let link = Link::to(&standby.endpoints()).await?;
    let builder = Syncer::builder(&primary, &standby)?.source(Source::Raft);
    let builder = builder.standby_endpoints(vec![link.url.clone()]);
    let (syncer, _) = Box::pin(attach_within(&primary, builder, PATIENCE)).await?;
    let mut pair = Pair { syncer, primary, standby };
    stop(&mut pair).await?;
    link.pause();
    Ok((pair, link))
}

/// Lets the instance write a little at a time until its status and the standby's revision are
/// accepted, and leaves `link` paused. Returns that status.
pub(crate) async fn advance_until(
    pair: &Pair,
    link: &Link,
    accepts: impl Fn(&Value, i64) -> bool,
) -> Result<Value> {
    let syncer = &pair.syncer;
    let mut standby = pair.standby.client().await?;
    let advancing = async {
        loop {
            link.pause_after(STEP_BYTES);
            link.wait_paused().await?;
            let status = syncer.status().await?;
            let response = standby.get("any", None).await?;
            if accepts(&status, response.header().context("no header")?.revision()) {
                return anyhow::Ok(status);
            }
        }
    };
    let status = tokio::time::timeout(PATIENCE, advancing).await;
    let status = status.unwrap_or_else(|elapsed| Err(elapsed.into()));
    status.with_context(|| syncer.log().unwrap_or_default())
}

/// Waits until `signal` is raised in the standby.
pub(crate) async fn wait_signal(standby: &Cluster, signal: LeaseSignal) -> Result<()> {
    let mut client = standby.client().await?;
    let raised = async {
        // Poll at a short, constant interval: `promote` waits only a second for a response.
        while client.lease_time_to_live(signal.lease(STREAM).0, None).await?.ttl() < 0 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        anyhow::Ok(())
    };
    let raised = tokio::time::timeout(PATIENCE, raised).await;
    raised.with_context(|| format!("{signal:?} was not raised"))?
}

/// Kills the primary and promotes the standby. The instance is held until `promote` waits for it.
async fn promote_while_held(pair: &mut Pair, link: &Link) -> Result<Value> {
    pair.primary.kill(0)?;
    let resuming = async {
        wait_signal(&pair.standby, LeaseSignal::Hurry).await?;
        link.resume();
        anyhow::Ok(())
    };
    let (done, ()) = tokio::try_join!(report("promote", &pair.standby, &["--yes"]), resuming)?;
    Ok(done)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn standby_has_the_same_events_after_a_backlog() -> Result<()> {
    for (version, compacts_log) in cases(&[
        (Version::V3_6, false),
        (Version::V3_4, false),
        (Version::V3_5, false),
        (Version::V3_7, true),
    ]) {
        let (primary, standby, mut syncer) =
            Box::pin(seeded_with_stopped_instance(*version, *compacts_log)).await?;
        let one = primary.client().await?;
        let other = standby.client().await?;
        let last = burst(&one, 1_000).await?;
        // The machine's speed must not decide whether revisions are merged.
        syncer.respawn_with(["--exact-replay-max=10m"])?;
        at_one_revision(&one, &other, PATIENCE).await?;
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
    let one = primary.client().await?;
    let mut other = standby.client().await?;
    let merged = burst(&one, 2_000).await?;
    syncer.add_arg("--exact-replay-max=0s");
    syncer.respawn()?;
    at_one_revision(&one, &other, PATIENCE).await?;
    let is_reported = |status: &Value| status["revision"]["merged"][1] == merged;
    syncer.wait_status("merged revisions", PATIENCE, is_reported).await?;
    let metric = syncer.metric("etcd_syncer_standby_merged_revision").await?;
    ensure!(metric == merged as f64, "{metric}");
    let merges = syncer.events("merging-revisions")?;
    ensure!(merges.len() == 1, "{}", syncer.log()?);
    for number in 0..5 {
        one.kv_client().put("k/late", number.to_string(), None).await?;
        // With a limit of 0 s, any backlog may be merged.
        at_one_revision(&one, &other, PATIENCE).await?;
    }

    let urls = primary.endpoints();
    let args = ["--yes", "--accept-inexact-keys", "--primary-endpoints", &urls];
    let dry = command("switch", &standby, &[&args[..], &["--dry-run", "--json"]].concat()).await?;
    ensure!(dry.json()?["clients"] == "merged");
    let printed = &dry.stderr;
    ensure!(printed.contains("revisions were merged"), "{printed}");
    let done = report("switch", &standby, &args).await?;
    ensure!(done["clients"] == "merged", "{done}");
    ensure!(events(&other, merged, merged).await?.is_none());
    let old = other.get("k/first", Some(GetOptions::new().with_revision(merged))).await;
    ensure!(old.is_err_and(|error| error.to_string().contains("compacted")));
    let wanted = events(&one, merged + 1, merged + 5).await?;
    ensure!(wanted.is_some() && events(&other, merged + 1, merged + 5).await? == wanted);
    Ok(())
}

/// The primary is lost, and the only copy of its snapshot is in the instance's data directory.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn promotion_finishes_the_replay_of_a_snapshot_history() -> Result<()> {
    let (mut pair, link) = Box::pin(behind_paused_link(Version::V3_6, true)).await?;
    let client = pair.primary.client().await?;
    let last = burst(&client, 2_000).await?;
    let (_, keys) = read_keys(&client).await?;
    pair.syncer.respawn_with(PATIENT)?;
    let is_replaying = |status: &Value, _| status["snapshot"]["stage"] == Stage::Replaying.name();
    let status = advance_until(&pair, &link, is_replaying).await?;
    let loss = status["loss"]["unknown"].as_str().context("the loss is known")?;
    assert_wording(
        "loss-while-replaying-a-snapshot",
        &format!("{}\n{loss}", Stage::Replaying.name()),
    );
    let done = promote_while_held(&mut pair, &link).await?;
    ensure!(done["revision"] == last, "{done}");
    let (_, mut copies) = read_keys(&pair.standby.client().await?).await?;
    copies.retain(|key, _| key.starts_with(b"k/"));
    let values = copies.iter().map(|(key, copy)| (key, &copy.value));
    ensure!(values.eq(keys.iter().map(|(key, stored)| (key, &stored.value))));
    Ok(())
}

/// The standby is inconsistent until it has all revisions that the primary has compacted.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn promotion_waits_for_a_snapshot_installation() -> Result<()> {
    let (mut pair, link) = Box::pin(behind_paused_link(Version::V3_6, true)).await?;
    let mut client = pair.primary.client().await?;
    for round in 0..250 {
        let puts = (0..4).map(|number| TxnOp::put(format!("k/{round}/{number}"), "", None));
        client.txn(Txn::new().and_then(Vec::from_iter(puts))).await?;
    }
    let (last, _) = read_keys(&client).await?;
    client.compact(last, None).await?;
    pair.syncer.respawn_with(PATIENT)?;
    let is_writing = |status: &Value, _| status["snapshot"]["puts"].as_u64() > Some(0);
    let mut status = advance_until(&pair, &link, is_writing).await?;
    // The instance announces a snapshot on a timer, and through the same link.
    let mut standby = pair.standby.client().await?;
    while standby.lease_time_to_live(LeaseSignal::Busy.lease(STREAM).0, None).await?.ttl() < 0 {
        tokio::time::sleep(Duration::from_millis(200)).await;
        status = advance_until(&pair, &link, |_, _| true).await?;
        ensure!(
            status["snapshot"]["stage"] != Stage::Done.name(),
            "the snapshot was not announced"
        );
    }
    ensure!(status["snapshot"]["stage"] == Stage::Reconstructing.name(), "{status}");
    let done = promote_while_held(&mut pair, &link).await?;
    ensure!(done["revision"] == last, "{done}");
    Ok(())
}

/// The checkpoint does not advance while the standby hashes the users' passwords.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_promotion_waits_for_a_backlog_of_users() -> Result<()> {
    let cluster = |cost| Cluster::builder(Version::V3_6).extra_args(["--bcrypt-cost", cost]);
    let pair = Pair::builder(cluster("4"), cluster("12"));
    let pair = pair.args(["--revisions=any", "--standby-timeout=1m"]);
    let Pair { mut syncer, mut primary, standby } = pair.start().await?;
    let mut client = primary.client().await?;
    // After the first user, the instance knows which etcd version's rules apply to adding users.
    client.user_add("first", "password", None).await?;
    let index = primary.status(0).await?.raft_index();
    let is_written = |status: &Value| status["raft"]["durable"].as_u64() >= Some(index);
    syncer.wait_status("the first user", PATIENCE, is_written).await?;
    for number in 0..16 {
        client.user_add(format!("user-{number}"), "password", None).await?;
    }
    client.put("last", "", None).await?;
    let index = primary.status(0).await?.raft_index();
    let has_all = |status: &Value| status["raft"]["committed"].as_u64() >= Some(index);
    syncer.wait_status("all entries", PATIENCE, has_all).await?;
    primary.kill(0)?;
    let done = report("promote", &standby, &["--yes"]).await?;
    ensure!(done["index"] == index, "{done}\n{}", syncer.log()?);
    Ok(())
}
