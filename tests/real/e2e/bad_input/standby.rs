//! Tests a standby that is down, is out of space, or has lower request limits than the primary.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_client::{Client, GetOptions, Txn, TxnOp};

use super::{
    assert_halts, assert_standby_trouble, assert_stops, assert_waits, one_member, pair, put_alone,
    stored_checkpoint, streaming, wait_streaming,
};
use crate::harness::{
    Cluster, Keys, Syncer, Version, assert_same_keys_and_values, read_keys,
    wait_same_keys_and_values,
};

const CATCH_UP: Duration = Duration::from_secs(30);

async fn with_standby(args: &[&str]) -> Result<(Cluster, Cluster)> {
    let standby = one_member().extra_args(args.iter().copied());
    tokio::try_join!(one_member().start(), standby.start())
}

/// Writes each of `numbers` as a value, cycling through 20 keys.
async fn count(mut client: Client, numbers: std::ops::Range<u32>) -> Result<()> {
    for number in numbers {
        let key = format!("count/{:02}", number % 20);
        client.put(key, number.to_string(), None).await?;
    }
    Ok(())
}

/// Asserts that each write was replicated exactly once: every key has the same version on both
/// sides.
async fn assert_each_state_once(primary: &Cluster, standby: &Cluster) -> Result<()> {
    let (_, ours) = read_keys(&primary.client().await?).await?;
    let (_, theirs) = read_keys(&standby.client().await?).await?;
    for (key, stored) in &ours {
        let copy = theirs.get(key).context("a key is missing")?;
        ensure!(
            stored.version == copy.version,
            "{}: {stored:?} and {copy:?}",
            key.escape_ascii()
        );
    }
    Ok(())
}

#[tokio::test]
async fn standby_quorum_loss_neither_loses_nor_duplicates_writes() -> Result<()> {
    let standby = Cluster::builder(Version::V3_7).members(3);
    let (primary, mut standby) = tokio::try_join!(one_member().start(), standby.start())?;
    let builder = Syncer::builder(&primary, &standby)?.args([
        "--history=keep",
        "--standby-timeout=1s",
        "--lock-ttl=1m",
    ]);
    let (mut syncer, _) = streaming(&primary, builder).await?;
    let counting = tokio::spawn(count(primary.client().await?, 0..2000));
    tokio::time::sleep(Duration::from_millis(300)).await;
    let leader = standby.leader().await?;
    let dead = [leader, (leader + 1) % 3];
    for member in dead {
        standby.kill(member)?;
    }
    counting.await??;
    put_alone(&primary, "late", b"1".to_vec()).await?;
    assert_standby_trouble(&mut syncer, &[]).await?;
    for member in dead {
        standby.spawn(member)?;
    }
    standby.wait_ready().await?;
    // 2,000 transactions in a row on three members are slow on a busy machine.
    wait_same_keys_and_values(&primary, &standby, CATCH_UP * 3).await?;
    assert_each_state_once(&primary, &standby).await?;
    let status = wait_streaming(&mut syncer).await?;
    ensure!(status["standby_trouble"].is_null(), "{status}");
    ensure!(syncer.get("/readyz").await?.status == 200, "not ready");
    assert_stops(&mut syncer).await
}

#[tokio::test]
async fn a_standby_that_is_down_at_first_is_waited_for() -> Result<()> {
    let (primary, mut standby) = pair().await?;
    let builder = Syncer::builder(&primary, &standby)?;
    primary.add_learner(&builder.peer_url()).await?;
    standby.stop(0).await?;
    let mut syncer = builder.spawn()?;
    let address = standby.client_address(0)?;
    let words = [
        "cannot query the standby",
        &address,
        "running and reachable",
    ];
    assert_waits(&mut syncer, "contacting", &words).await?;
    standby.restart(0).await?;
    wait_streaming(&mut syncer).await?;
    assert_stops(&mut syncer).await
}

#[tokio::test]
async fn full_standby_is_reported_and_replication_resumes_afterwards() -> Result<()> {
    let (primary, standby) = with_standby(&["--quota-backend-bytes=4194304"]).await?;
    let builder = Syncer::builder(&primary, &standby)?.args(["--batch-bytes-max=200000"]);
    let (mut syncer, _) = streaming(&primary, builder).await?;
    let mut client = primary.client().await?;
    for number in 0..100u8 {
        let key = format!("big/{}", number % 10);
        client.put(key, vec![number; 64 << 10], None).await?;
    }
    let words = [
        "out of space",
        "database space exceeded",
        "compact and defragment",
        "--quota-backend-bytes",
        " alarm disarm`",
    ];
    assert_standby_trouble(&mut syncer, &words).await?;
    let revision = standby.status(0).await?;
    let revision = revision.header().context("a header")?.revision();
    standby
        .etcdctl(&["compact", "--physical", &revision.to_string()])
        .await?;
    standby.etcdctl(&["defrag"]).await?;
    standby.etcdctl(&["alarm", "disarm"]).await?;
    wait_same_keys_and_values(&primary, &standby, CATCH_UP).await?;
    let status = wait_streaming(&mut syncer).await?;
    ensure!(status["standby_trouble"].is_null(), "{status}");
    assert_stops(&mut syncer).await
}

#[tokio::test]
async fn oversized_batch_is_split_and_oversized_entry_halts() -> Result<()> {
    let (primary, standby) = with_standby(&["--max-request-bytes=100000"]).await?;
    let mut client = primary.client().await?;
    // Stay below 100 entries, after which etcd 3.7 compacts the start of its raft log.
    for number in 0..60 {
        let key = format!("small/{number}");
        client.put(key, vec![0; 8000], None).await?;
    }
    let builder = Syncer::builder(&primary, &standby)?.env("RUST_LOG", "debug");
    let builder = builder.args(["--revisions=any"]);
    let (mut syncer, _) = streaming(&primary, builder).await?;
    wait_same_keys_and_values(&primary, &standby, CATCH_UP).await?;
    let is_split = syncer.log()?.contains("splitting a transaction");
    ensure!(is_split, "never split");

    put_alone(&primary, "before", Vec::new()).await?;
    let index = put_alone(&primary, "large", vec![0; 200_000]).await?;
    let entry = format!("entry {index} is too large for one request");
    let words = [&entry, "--max-request-bytes", "on the standby"];
    assert_halts(&mut syncer, 19, &words).await?;
    // Every entry before the oversized one was replicated.
    let mut client = standby.client().await?;
    ensure!(client.get("before", None).await?.count() == 1, "lost");
    ensure!(stored_checkpoint(&mut client).await?.index.0 == index - 1);
    client.put("alive", "", None).await?;
    Ok(())
}

async fn put_at_once(primary: &Cluster, prefix: &str, keys: usize) -> Result<u64> {
    let ops: Vec<_> = (0..keys)
        .map(|key| TxnOp::put(format!("{prefix}/{key:03}"), "", None))
        .collect();
    primary
        .client()
        .await?
        .txn(Txn::new().and_then(ops))
        .await?;
    Ok(primary.status(0).await?.raft_index())
}

fn revisions(keys: &Keys, prefix: &str) -> Vec<i64> {
    let ours = keys
        .iter()
        .filter(|(key, _)| key.starts_with(prefix.as_bytes()));
    let mut found: Vec<i64> = ours.map(|(_, stored)| stored.mod_revision).collect();
    found.dedup();
    found
}

#[tokio::test]
async fn low_max_txn_ops_nests_writes_and_oversized_revision_halts() -> Result<()> {
    let (primary, standby) = with_standby(&["--max-txn-ops=12"]).await?;
    put_at_once(&primary, "first", 27).await?;
    let mut client = primary.client().await?;
    for number in 0..60 {
        client.put(format!("single/{number}"), "", None).await?;
    }
    client
        .delete(
            "first/",
            Some(etcd_client::DeleteOptions::new().with_prefix()),
        )
        .await?;
    let (mut syncer, _) = streaming(&primary, Syncer::builder(&primary, &standby)?).await?;
    put_at_once(&primary, "second", 27).await?;
    wait_same_keys_and_values(&primary, &standby, CATCH_UP).await?;
    let (_, keys) = read_keys(&standby.client().await?).await?;
    ensure!(
        revisions(&keys, "second").len() == 1,
        "a revision was split"
    );

    let index = put_at_once(&primary, "third", 100).await?;
    let entry = format!("entry {index} changes 100 keys");
    let words = [&entry, "at most 27", "`--max-txn-ops`", "currently 12"];
    assert_halts(&mut syncer, 19, &words).await?;
    let (_, keys) = read_keys(&standby.client().await?).await?;
    ensure!(revisions(&keys, "third").is_empty(), "half a revision");
    Ok(())
}

/// After a shutdown under load, the standby must equal the primary at the checkpoint's revision.
#[tokio::test]
async fn shutdown_under_load_leaves_a_consistent_prefix() -> Result<()> {
    let (primary, standby) = pair().await?;
    let (mut syncer, _) = streaming(&primary, Syncer::builder(&primary, &standby)?).await?;
    let counting = tokio::spawn(count(primary.client().await?, 0..1500));
    syncer
        .wait_status("some of the work", CATCH_UP, |status| {
            status["revision"]["primary"].as_i64() > Some(200)
        })
        .await?;
    let seen = syncer.status().await?["revision"]["primary"]
        .as_i64()
        .context("a revision")?;
    assert_stops(&mut syncer).await?;
    counting.await??;
    let mut client = standby.client().await?;
    let revision = stored_checkpoint(&mut client).await?.revision.0;
    let (last, _) = read_keys(&primary.client().await?).await?;
    ensure!(
        (seen..last).contains(&revision),
        "stopped at {revision}, between {seen} and {last}"
    );
    let options = GetOptions::new().with_prefix();
    let then = primary
        .client()
        .await?
        .get("count/", Some(options.clone().with_revision(revision)))
        .await?;
    let now = client.get("count/", Some(options)).await?;
    let contents = |response: &etcd_client::GetResponse| -> Vec<(Vec<u8>, Vec<u8>)> {
        let kvs = response.kvs().iter();
        kvs.map(|kv| (kv.key().to_vec(), kv.value().to_vec()))
            .collect()
    };
    ensure!(contents(&then) == contents(&now), "at revision {revision}");
    ensure!(
        assert_same_keys_and_values(&primary, &standby)
            .await
            .is_err(),
        "the work was over before the stop"
    );
    Ok(())
}
