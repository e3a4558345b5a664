//! Tests a standby that is down, is out of space, or has lower request limits than the primary.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_client::{Client, Txn, TxnOp};
use etcd_syncer_harness::{
    Cluster, Keys, PATIENCE, Pair, PrefixCheck, Syncer, assert_wording, attach, attach_within,
    clusters, compare_at_checkpoint, eventually, read_keys, wait_same_keys_and_values,
};
use serde_json::Value;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::{
    V3_7, assert_contains_all, assert_halts, assert_not_ready, assert_stops, assert_waits,
    one_member, put_alone, reason_at, stored_checkpoint, wait_ready, wait_streaming,
    without_detail,
};

/// Writes `number` as the value of one of 20 keys.
async fn put_number(client: &mut Client, number: u32) -> Result<()> {
    let key = format!("count/{:02}", number % 20);
    client.put(key, number.to_string(), None).await?;
    Ok(())
}

/// Writes to a cluster until it is stopped.
struct Writer {
    stop: CancellationToken,
    task: JoinHandle<Result<()>>,
}

impl Writer {
    async fn start(cluster: &Cluster) -> Result<Self> {
        let mut client = cluster.client().await?;
        let stop = CancellationToken::new();
        let token = stop.clone();
        let task = tokio::spawn(async move {
            for number in (0..u32::MAX).take_while(|_| !token.is_cancelled()) {
                put_number(&mut client, number).await?;
                // The pace keeps the backlog of a starved instance within the primary's raft log.
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            Ok(())
        });
        Ok(Self { stop, task })
    }

    async fn stop(self) -> Result<()> {
        self.stop.cancel();
        self.task.await?
    }
}

/// Waits until the instance has replicated 200 revisions, and returns its revision.
async fn wait_for_progress(syncer: &mut Syncer) -> Result<i64> {
    let revision = |status: &Value| status["revision"]["primary"].as_i64();
    let has_progress = |status: &Value| revision(status) > Some(200);
    let status = syncer.wait_status("200 revisions are replicated", PATIENCE, has_progress);
    revision(&status.await?).context("no revision")
}

/// Asserts that the instance catches up, is ready again, and shuts down cleanly.
async fn assert_recovers(pair: &mut Pair) -> Result<()> {
    pair.wait_same().await?;
    let is_writing =
        |status: &Value| status["phase"] == "streaming" && status["standby_trouble"].is_null();
    pair.syncer.wait_status("writes succeed again", PATIENCE, is_writing).await?;
    wait_ready(&pair.syncer).await?;
    assert_stops(&mut pair.syncer).await
}

/// Asserts that each write was replicated exactly once: every key has the same version on both
/// sides.
async fn assert_each_state_once(primary: &Cluster, standby: &Cluster) -> Result<()> {
    let (_, originals) = read_keys(&primary.client().await?).await?;
    let (_, copies) = read_keys(&standby.client().await?).await?;
    for (key, stored) in &originals {
        let copy = copies.get(key).context("a key is missing")?;
        ensure!(stored.version == copy.version, "{}: {stored:?} and {copy:?}", key.escape_ascii());
    }
    Ok(())
}

#[tokio::test]
async fn standby_quorum_loss_neither_loses_nor_duplicates_writes() -> Result<()> {
    let args = ["--history=keep", "--standby-timeout=1s", "--lock-ttl=10m"];
    let mut pair = Pair::builder(V3_7, one_member().members(3)).args(args).start().await?;
    let writer = Writer::start(&pair.primary).await?;
    wait_for_progress(&mut pair.syncer).await?;
    let leader = pair.standby.leader().await?;
    let killed = [leader, (leader + 1) % 3];
    for member in killed {
        pair.standby.kill(member)?;
    }
    writer.stop().await?;
    let mut client = pair.primary.client().await?;
    for number in 0..200 {
        put_number(&mut client, number).await?;
    }
    let is_failing =
        |status: &Value| status["phase"] == "streaming" && status["standby_trouble"].is_string();
    pair.syncer.wait_status("a write fails", PATIENCE, is_failing).await?;
    // The write's error depends on the endpoint. The periodic check of the standby replaces it.
    let names_cause = |status: &Value| {
        reason_at(status, "/not_ready").is_ok_and(|why| why.contains("the standby has no leader"))
    };
    pair.syncer.wait_status("the lost quorum is reported", PATIENCE, names_cause).await?;
    assert_not_ready(&pair.syncer, "/not_ready").await?;
    for member in killed {
        pair.standby.spawn(member)?;
    }
    pair.standby.wait_ready().await?;
    assert_recovers(&mut pair).await?;
    assert_each_state_once(&pair.primary, &pair.standby).await
}

#[tokio::test]
async fn a_standby_that_is_down_at_first_is_waited_for() -> Result<()> {
    let (primary, mut standby) = clusters(V3_7, V3_7).await?;
    let builder = Syncer::builder(&primary, &standby)?;
    primary.add_learner(&builder.peer_url()).await?;
    standby.stop(0).await?;
    let mut syncer = builder.spawn()?;
    let address = standby.client_address(0)?;
    let reason =
        assert_waits(&mut syncer, "contacting", "standby-unreachable", &[&address]).await?;
    assert_wording("contacting-standby-down", &without_detail(&reason, ": ", "; hint"));
    standby.restart(0).await?;
    wait_streaming(&mut syncer).await?;
    assert_stops(&mut syncer).await
}

/// Writes to the primary, one entry at a time, until the standby rejects an entry for lack of
/// space. Returns the reported reason.
///
/// No fixed amount suffices, because etcd compares its quota with the committed size of the
/// database, which lags. etcd may also report the error for a write that it has applied.
async fn fill_standby(pair: &Pair) -> Result<String> {
    let standby = pair.standby.client().await?;
    for number in 0..1_000 {
        let key = format!("big/{}", number % 4);
        let index = put_alone(&pair.primary, &key, vec![0; 64 << 10]).await?;
        let rejection = eventually("the entry is replicated or rejected", PATIENCE, async || {
            let status = pair.syncer.status().await?;
            if status["raft"]["durable"].as_u64() >= Some(index) {
                return Ok(None);
            }
            ensure!(status["standby_trouble_id"] == "standby-out-of-space", "{status}");
            let checkpoint = stored_checkpoint(&mut standby.clone()).await?;
            ensure!(checkpoint.index.0 < index, "the entry was applied");
            reason_at(&status, "/standby_trouble").map(Some)
        });
        if let Some(reason) = rejection.await? {
            return Ok(reason);
        }
    }
    anyhow::bail!("the standby never ran out of space")
}

#[tokio::test]
async fn full_standby_is_reported_and_replication_resumes_afterwards() -> Result<()> {
    let standby = one_member().extra_args(["--quota-backend-bytes=2097152"]);
    let mut pair = Pair::builder(V3_7, standby).args(["--lock-ttl=10m"]).start().await?;
    let reason = Box::pin(fill_standby(&pair)).await?;
    let facts = ["database space exceeded", "--quota-backend-bytes", " alarm disarm`"];
    assert_contains_all(&reason, &facts)?;
    assert_wording("standby-out-of-space", &without_detail(&reason, "(", "); hint"));
    assert_not_ready(&pair.syncer, "/standby_trouble").await?;
    let mut client = pair.primary.client().await?;
    for number in 0..40 {
        put_number(&mut client, number).await?;
    }
    let standby = &pair.standby;
    let status = standby.status(0).await?;
    let revision = status.header().context("no header")?.revision().to_string();
    standby.etcdctl(&["compact", "--physical", &revision]).await?;
    standby.etcdctl(&["defrag"]).await?;
    standby.etcdctl(&["alarm", "disarm"]).await?;
    assert_recovers(&mut pair).await
}

#[tokio::test]
async fn oversized_batch_is_split_and_oversized_entry_halts() -> Result<()> {
    let standby = one_member().extra_args(["--max-request-bytes=100000"]);
    let (primary, standby) = clusters(V3_7, standby).await?;
    let mut client = primary.client().await?;
    // Stay below 100 entries, after which etcd 3.7 compacts the start of its raft log.
    for number in 0..60 {
        let key = format!("small/{number}");
        client.put(key, vec![0; 8000], None).await?;
    }
    let builder = Syncer::builder(&primary, &standby)?.env("RUST_LOG", "debug");
    let builder = builder.args(["--revisions=any"]);
    let (mut syncer, _) = attach_within(&primary, builder, PATIENCE).await?;
    wait_same_keys_and_values(&primary, &standby, PATIENCE).await?;
    ensure!(syncer.has_logged("transaction-split")?, "no batch was split");

    put_alone(&primary, "before", Vec::new()).await?;
    let index = put_alone(&primary, "large", vec![0; 200_000]).await?;
    let entry = format!("entry {index} ");
    let facts = [&entry, "--max-request-bytes"];
    let reason = assert_halts(&mut syncer, 19, "entry-too-large", &facts).await?;
    assert_wording("halted-entry-too-large", &reason);
    // Every entry before the oversized one was replicated.
    let mut client = standby.client().await?;
    ensure!(client.get("before", None).await?.count() == 1, "lost");
    ensure!(stored_checkpoint(&mut client).await?.index.0 == index - 1);
    client.put("alive", "", None).await?;
    Ok(())
}

async fn put_at_once(primary: &Cluster, prefix: &str, keys: usize) -> Result<u64> {
    let ops: Vec<_> =
        (0..keys).map(|key| TxnOp::put(format!("{prefix}/{key:03}"), "", None)).collect();
    primary.client().await?.txn(Txn::new().and_then(ops)).await?;
    Ok(primary.status(0).await?.raft_index())
}

fn revisions(keys: &Keys, prefix: &str) -> Vec<i64> {
    let matching = keys.iter().filter(|(key, _)| key.starts_with(prefix.as_bytes()));
    let mut found: Vec<i64> = matching.map(|(_, stored)| stored.mod_revision).collect();
    found.dedup();
    found
}

#[tokio::test]
async fn low_max_txn_ops_nests_writes_and_oversized_revision_halts() -> Result<()> {
    let (primary, standby) = clusters(V3_7, one_member().extra_args(["--max-txn-ops=12"])).await?;
    put_at_once(&primary, "first", 27).await?;
    let mut client = primary.client().await?;
    for number in 0..60 {
        client.put(format!("single/{number}"), "", None).await?;
    }
    client.delete("first/", Some(etcd_client::DeleteOptions::new().with_prefix())).await?;
    let mut syncer = attach(&primary, &standby, &[]).await?;
    put_at_once(&primary, "second", 27).await?;
    wait_same_keys_and_values(&primary, &standby, PATIENCE).await?;
    let (_, keys) = read_keys(&standby.client().await?).await?;
    ensure!(revisions(&keys, "second").len() == 1, "a revision was split");

    let index = put_at_once(&primary, "third", 100).await?;
    let entry = format!("entry {index} ");
    let facts = [&entry, " 100 ", " 27", "--max-txn-ops", " 12"];
    let reason = assert_halts(&mut syncer, 19, "revision-too-large", &facts).await?;
    assert_wording("halted-revision-too-large", &reason);
    let (_, keys) = read_keys(&standby.client().await?).await?;
    ensure!(revisions(&keys, "third").is_empty(), "half a revision");
    Ok(())
}

/// After a shutdown under load, the standby must equal the primary at the checkpoint's revision.
#[tokio::test]
async fn shutdown_under_load_leaves_a_consistent_prefix() -> Result<()> {
    let mut pair = Pair::start(V3_7, V3_7).await?;
    let writer = Writer::start(&pair.primary).await?;
    let reported = wait_for_progress(&mut pair.syncer).await?;
    assert_stops(&mut pair.syncer).await?;
    writer.stop().await?;
    let primary = pair.primary.client_endpoints();
    let standby = pair.standby.client_endpoints();
    let check = compare_at_checkpoint(&primary, &standby).await;
    ensure!(
        matches!(check, PrefixCheck::Equal(revision) if revision >= reported),
        "{check:?}, after the instance reported revision {reported}"
    );
    Ok(())
}
