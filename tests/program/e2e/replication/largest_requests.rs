//! Tests that whatever the primary accepts reaches a standby with the same request limit, through
//! its peer port.

use anyhow::{Context, Result, ensure};
use etcd_client::{Client, PutOptions, Txn, TxnOp};
use etcd_syncer_harness::{
    Cluster, Link, Login, PATIENCE, Pair, Source, Syncer, Version, as_strs, assert_aligned,
    attach_within, clusters, eventually, read_keys, wait_phase, wait_same_keys_and_values,
};

/// etcd's default `--max-request-bytes`.
const DEFAULT_LIMIT: usize = 1_572_864;
/// etcd's default `--max-txn-ops`.
const OPS_MAX: usize = 128;

/// Text that the ledger cannot compress much.
fn random_text(bytes: usize) -> Vec<u8> {
    let mut random = fastrand::Rng::with_seed(bytes as u64);
    let letters = std::iter::repeat_with(|| random.alphanumeric() as u8);
    letters.take(bytes).collect()
}

/// Writes the largest request of a kind that the primary accepts. The sizes that are tried first
/// are all too large, so only that request is applied.
async fn write_largest(
    limit: usize,
    mut write: impl AsyncFnMut(Vec<u8>) -> Result<(), etcd_client::Error>,
    overhead: usize,
) -> Result<()> {
    let text = random_text(limit);
    let first = limit - overhead;
    for bytes in (0..=first).rev() {
        match write(text[..bytes].to_vec()).await {
            Ok(()) if bytes == first => anyhow::bail!("a larger request may be accepted too"),
            Ok(()) => return Ok(()),
            Err(error) => ensure!(error.to_string().contains("too large"), "{error}"),
        }
    }
    anyhow::bail!("no request was accepted")
}

async fn put_largest_value(client: &mut Client, limit: usize, key: &str) -> Result<()> {
    let put = async |value| client.put(key, value, None).await.map(drop);
    write_largest(limit, put, key.len() + 16).await
}

/// The ledger repeats each key, so this doubles the standby's transaction.
async fn put_largest_keys(client: &mut Client, limit: usize, lease: i64) -> Result<()> {
    let txn = async |text: Vec<u8>| {
        let keys = text.chunks(text.len().div_ceil(OPS_MAX));
        let options = PutOptions::new().with_lease(lease);
        let puts = keys.map(|key| TxnOp::put(key, "", Some(options.clone())));
        let txn = Txn::new().and_then(Vec::from_iter(puts));
        client.txn(txn).await.map(drop)
    };
    // Each put has three lengths of two bytes with their tags, and a lease of one byte.
    write_largest(limit, txn, OPS_MAX * 11).await
}

/// Every member of the standby has the primary's keys.
async fn assert_on_every_member(pair: &Pair) -> Result<()> {
    Box::pin(wait_same_keys_and_values(&pair.primary, &pair.standby, PATIENCE)).await?;
    let expected = read_keys(&pair.standby.client().await?).await?;
    for member in 0..pair.standby.size() {
        let client = pair.standby.client_of(member).await?;
        ensure!(read_keys(&client).await? == expected, "member {member}");
    }
    Ok(())
}

async fn survive_restarts(version: Version, limit: usize) -> Result<()> {
    let cluster = Cluster::builder(version).extra_args([format!("--max-request-bytes={limit}")]);
    let primary = cluster.clone();
    let pair = Pair::builder(primary, cluster.members(3)).source(Source::Raft);
    let mut pair = Box::pin(pair.with_primary_endpoints().ordered().start()).await?;
    let follower = (pair.standby.leader().await? + 1) % 3;
    pair.standby.kill(follower)?;

    let mut client = pair.primary.client().await?;
    client.lease_grant(600, Some(lease_id(1))).await?;
    put_largest_value(&mut client, limit, "value").await?;
    put_largest_keys(&mut client, limit, 1).await?;
    client.put("later", "", None).await?;
    pair.wait_in_sync().await?;
    pair.standby.restart(follower).await?;
    assert_on_every_member(&pair).await?;

    for member in 0..3 {
        pair.standby.stop(member).await?;
    }
    for member in 0..3 {
        pair.standby.spawn(member)?;
    }
    pair.standby.wait_ready().await?;
    client.put("after the restart", "", None).await?;
    pair.wait_in_sync().await?;
    assert_on_every_member(&pair).await?;
    let report = pair.run_move("switch", &[]).await?;
    ensure!(report["leases"]["keys"] == OPS_MAX, "{report}");
    Ok(())
}

fn lease_id(id: i64) -> etcd_client::LeaseGrantOptions {
    etcd_client::LeaseGrantOptions::new().with_id(id)
}

macro_rules! cases {
    ($($name:ident: $version:ident, $limit:expr;)*) => {$(
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn $name() -> Result<()> {
            Box::pin(survive_restarts(Version::$version, $limit)).await
        }
    )*};
}

cases! {
    on_3_4: V3_4, DEFAULT_LIMIT;
    on_3_5: V3_5, DEFAULT_LIMIT;
    on_3_6: V3_6, DEFAULT_LIMIT;
    on_3_7: V3_7, DEFAULT_LIMIT;
    with_the_highest_documented_limit: V3_4, 4_161_536;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_tls_and_auth_the_standby_stays_aligned() -> Result<()> {
    let secured = |login| Cluster::builder(Version::V3_6).secured(login);
    let pair = Pair::builder(secured(Login::ProductionPrimary), secured(Login::ProductionStandby));
    let pair = pair.source(Source::Raft).with_primary_endpoints();
    let mut pair = Box::pin(pair.seeded().ordered().start()).await?;
    pair.primary.client().await?.put("first", "", None).await?;
    pair.wait_in_sync().await?;
    pair.standby.require_auth().await?;
    put_largest_value(&mut pair.primary.client().await?, DEFAULT_LIMIT, "value").await?;
    pair.wait_in_sync().await?;
    Box::pin(assert_aligned(&pair.primary, &pair.standby)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_and_a_shared_stream_take_the_largest_value() -> Result<()> {
    let (primary, standby) = clusters(Version::V3_6, Version::V3_6).await?;
    let mut client = primary.client().await?;
    put_largest_value(&mut client, DEFAULT_LIMIT, "/app/copied").await?;
    let builder = Syncer::builder(&primary, &standby)?.source(Source::Watch);
    let builder = builder.args(standby.ordered_args()?);
    let builder = builder.args(["--include-prefix=/app/", "--shared"]);
    let _syncer = Box::pin(attach_within(&primary, builder, PATIENCE)).await?;
    put_largest_value(&mut client, DEFAULT_LIMIT, "/app/followed").await?;
    Box::pin(wait_same_keys_and_values(&primary, &standby, PATIENCE)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_lasting_failure_of_the_peer_port_halts() -> Result<()> {
    let (primary, standby) = clusters(Version::V3_6, Version::V3_6).await?;
    let link = Link::to(&standby.peer_urls()[0]).await?;
    let args = standby.ordered_args_via(std::slice::from_ref(&link.url))?;
    let builder = Syncer::builder(&primary, &standby)?.args(as_strs(&args));
    let (mut syncer, _) = Box::pin(attach_within(&primary, builder, PATIENCE)).await?;
    let mut client = primary.client().await?;

    link.pause();
    put_largest_value(&mut client, DEFAULT_LIMIT, "first").await?;
    eventually("the proposal fails", PATIENCE, async || {
        ensure!(syncer.log()?.contains("repair ordered writes"));
        Ok(())
    })
    .await?;
    link.resume();
    Box::pin(wait_same_keys_and_values(&primary, &standby, PATIENCE)).await?;

    drop(link);
    put_largest_value(&mut client, DEFAULT_LIMIT, "second").await?;
    wait_phase(&mut syncer, "halted").await?;
    let status = syncer.status().await?;
    let reason = status["not_in_sync"].as_str().context("no reason")?;
    ensure!(reason.contains("--max-request-bytes=157"), "{reason}");
    Ok(())
}
