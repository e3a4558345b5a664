//! Tests that a backlog of locks or of one key takes few requests, and keeps each lock's order.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use etcd_client::{Client, GetOptions, LeaseGrantOptions, PutOptions, SortOrder, SortTarget};
use etcd_syncer_harness::{
    Cluster, PATIENCE, Pair, Syncer, TcpProxy, Version, as_strs, at_distance, attach_within,
    clusters, eventually, http_get, primary_args, report, wait_same_keys_and_values,
};

use super::ordered_writes::requests_started;

const ROUND_TRIP: Duration = Duration::from_millis(40);
const UNALIGNED: &str = "--revisions=any";
const SHARED: [&str; 2] = ["--shared", "--include-prefix=lock/"];

/// The instance's connections must outlive it.
struct DistantPair {
    pair: Pair,
    _ports: [TcpProxy; 2],
}

async fn distant_pair(args: &[&str], is_ordered: bool) -> Result<DistantPair> {
    let (primary, standby) = clusters(Version::V3_6, Version::V3_6).await?;
    let client_port = at_distance(&standby.endpoints(), ROUND_TRIP).await?;
    let peer_port = at_distance(&standby.peer_urls()[0], ROUND_TRIP).await?;
    let mut builder = Syncer::builder(&primary, &standby)?.default_replay_limit();
    builder = builder.standby_endpoints(vec![client_port.url.clone()]);
    builder = builder.args(["--lock-ttl=10m"]).args(args);
    if is_ordered {
        builder = builder.args(standby.ordered_args_via(std::slice::from_ref(&peer_port.url))?);
    }
    let (syncer, _) = Box::pin(attach_within(&primary, builder, PATIENCE)).await?;
    Ok(DistantPair { pair: Pair { syncer, primary, standby }, _ports: [client_port, peer_port] })
}

/// Sessions from 1 to `count` queue for one lock, which `waiting` of them wait for at a time.
async fn queue(client: &mut Client, count: i64, waiting: i64) -> Result<()> {
    for session in 1..=count {
        client.lease_grant(600, Some(LeaseGrantOptions::new().with_id(session))).await?;
        let lease = PutOptions::new().with_lease(session);
        client.put(format!("lock/{session:x}"), "", Some(lease)).await?;
        if session > waiting {
            client.lease_revoke(session - waiting).await?;
        }
    }
    Ok(())
}

/// The candidates in their order. Fails if two have the same create revision.
async fn candidates(cluster: &Cluster) -> Result<Vec<Vec<u8>>> {
    let order = GetOptions::new().with_prefix().with_sort(SortTarget::Create, SortOrder::Ascend);
    let found = cluster.client().await?.get("lock/", Some(order)).await?;
    ensure!(found.kvs().is_sorted_by(|one, next| one.create_revision() < next.create_revision()));
    Ok(found.kvs().iter().map(|kv| kv.key().to_vec()).collect())
}

async fn wait_same_candidates(pair: &Pair) -> Result<()> {
    let expected = candidates(&pair.primary).await?;
    eventually("the standby has the primary's queue", PATIENCE, async || {
        ensure!(candidates(&pair.standby).await? == expected);
        Ok(())
    })
    .await
}

async fn counter(pair: &Pair, name: &str) -> Result<u64> {
    pair.syncer.status().await?.pointer(name).and_then(|count| count.as_u64()).context("no count")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_backlog_of_a_lock_costs_what_its_last_waiters_cost() -> Result<()> {
    for args in [&[UNALIGNED][..], &SHARED, &[]] {
        let DistantPair { mut pair, _ports } = distant_pair(args, false).await?;
        pair.syncer.pause()?;
        queue(&mut pair.primary.client().await?, 600, 5).await?;
        pair.syncer.resume()?;
        wait_same_candidates(&pair).await?;
        let batches = counter(&pair, "/batches/written").await?;
        ensure!(batches < 100, "{args:?}: {batches} transactions for 600 candidates");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_backlog_of_one_key_is_chained_or_merged() -> Result<()> {
    for is_ordered in [true, false] {
        let DistantPair { mut pair, _ports } = distant_pair(&[UNALIGNED], is_ordered).await?;
        let mut client = pair.primary.client().await?;
        pair.syncer.pause()?;
        for number in 0..500 {
            client.put("counter", format!("{number:03}"), None).await?;
        }
        pair.syncer.resume()?;
        wait_same_keys_and_values(&pair.primary, &pair.standby, PATIENCE).await?;
        let requests = transaction_requests(&pair.standby).await?;
        ensure!(requests < 100.0, "ordered: {is_ordered}, {requests} requests for 500 puts");
    }
    Ok(())
}

async fn transaction_requests(cluster: &Cluster) -> Result<f64> {
    requests_started(&http_get(&cluster.client_address(0)?, "/metrics").await?.body, "Txn")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shared_stream_sends_registrations_in_groups() -> Result<()> {
    let DistantPair { mut pair, _ports } = distant_pair(&SHARED, true).await?;
    let mut other_writer = pair.standby.client().await?;
    other_writer.put("lock/20", "foreign", None).await?;
    pair.syncer.pause()?;
    queue(&mut pair.primary.client().await?, 300, 250).await?;
    pair.syncer.resume()?;
    let expected = [vec![b"lock/20".to_vec()], candidates(&pair.primary).await?].concat();
    eventually("the other writer's key precedes the queue", PATIENCE, async || {
        ensure!(candidates(&pair.standby).await? == expected);
        ensure!(counter(&pair, "/ordered_writes/proposed").await? > 150);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_status_names_missing_ordered_writes_as_the_cause_of_a_lag() -> Result<()> {
    let DistantPair { mut pair, _ports } = distant_pair(&[UNALIGNED], false).await?;
    queue(&mut pair.primary.client().await?, 200, 200).await?;
    for is_behind in [true, false] {
        let says = |status: &serde_json::Value| status["needs_ordered_writes"] == is_behind;
        pair.syncer.wait_status("the cause of the lag", PATIENCE, says).await?;
    }
    wait_same_candidates(&pair).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_peer_port_is_the_default_and_restores_an_order_in_groups() -> Result<()> {
    let pair = Pair::builder(Version::V3_6, Version::V3_6).with_primary_endpoints();
    let pair = pair.args([UNALIGNED]).env("ETCD_SYNCER_ORDERED_WRITES", "auto");
    let mut pair = pair.start().await?;
    pair.syncer.pause()?;
    queue(&mut pair.primary.client().await?, 300, 300).await?;
    pair.syncer.resume()?;
    pair.wait_in_sync().await?;
    ensure!(counter(&pair, "/ordered_writes/proposed").await? > 0);

    // The repair creates the oldest candidate last, so all others must be created again.
    let mut standby = pair.standby.client().await?;
    standby.delete("lock/1", None).await?;
    eventually("the key is repaired", PATIENCE, async || {
        ensure!(standby.get("lock/1", None).await?.count() == 1);
        Ok(())
    })
    .await?;
    pair.wait_in_sync().await?;
    let expected = candidates(&pair.primary).await?;
    let before = transaction_requests(&pair.standby).await?;
    let args = [primary_args(&pair.primary)?, vec!["--yes".to_owned()]].concat();
    report("switch", &pair.standby, &as_strs(&args)).await?;
    ensure!(candidates(&pair.standby).await? == expected);
    let requests = transaction_requests(&pair.standby).await? - before;
    ensure!(requests < 100.0, "{requests} requests for 300 candidates");
    Ok(())
}
