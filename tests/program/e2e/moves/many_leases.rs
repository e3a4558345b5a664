//! Tests moving clients that keep thousands of leases alive: the write outage must not depend on
//! the number of leases, and no key of a running client may be lost.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_client::{Client, GetOptions, PutOptions, Txn, TxnOp};
use etcd_syncer_base::etcd::ids::LeaseId;
use etcd_syncer_harness::{
    Cluster, GrpcProxy, PATIENCE, Pair, Version, as_strs, report_via, run_until_step, standby,
    step_ids, wait_phase, wait_same_keys_and_values,
};
use etcd_syncer_net::client::auth_session::AuthSession;
use etcd_syncer_replica::standby::{EtcdStandby, Leases as _};
use serde_json::Value;
use tokio::sync::watch;

/// The number of leases, unless `ETCD_SYNCER_TEST_LEASES` is set. `make soak` uses 50,000.
const LEASES: i64 = 2_000;
/// A soak run adds full write load, short TTLs and a bound on the write outage.
static IS_SOAK: LazyLock<bool> = LazyLock::new(|| count().ok() != Some(LEASES));
/// The TTL of every tenth lease; the others last up to an hour.
static SHORTEST: LazyLock<i64> = LazyLock::new(|| if *IS_SOAK { 5 } else { 30 });
const LONGEST: i64 = 3_600;
const WRITERS: usize = 4;
const POLL_EVERY: Duration = Duration::from_millis(200);
/// The most leases that are renewed in one call.
const RENEWALS_MAX: usize = 2_000;

fn count() -> Result<i64> {
    match std::env::var("ETCD_SYNCER_TEST_LEASES") {
        Ok(count) => Ok(count.parse()?),
        Err(_) => Ok(LEASES),
    }
}

fn ttl(id: i64) -> i64 {
    match id % 10 {
        0 => *SHORTEST,
        other => *SHORTEST + (id * 7_919 + other) % (LONGEST - *SHORTEST),
    }
}

/// Grants `count` leases and attaches one key to each.
async fn grant_with_keys(cluster: &Cluster, count: i64) -> Result<()> {
    let mut etcd = standby(cluster.client_endpoints(), AuthSession::new(None));
    let client = cluster.client().await?;
    let mut leases: Vec<(LeaseId, i64)> = (1..=count).map(|id| (LeaseId(id), ttl(id))).collect();
    // Grant the short leases last, as nothing renews them yet.
    leases.sort_by_key(|(_, ttl)| std::cmp::Reverse(*ttl));
    for part in leases.chunks(2_000) {
        for response in etcd.grant(part).await {
            response?;
        }
        let puts = part.iter().map(|(lease, _)| {
            let options = PutOptions::new().with_lease(lease.0);
            TxnOp::put(format!("leased/{:06}", lease.0), "here", Some(options))
        });
        let puts: Vec<TxnOp> = puts.collect();
        for some in puts.chunks(100) {
            client.kv_client().txn(Txn::new().and_then(some)).await?;
        }
    }
    Ok(())
}

/// Renews each lease after a third of its TTL, as clients do, at the current `endpoints`. If many
/// are due, the ones that expire first are renewed first.
async fn renew(mut endpoints: watch::Receiver<Vec<String>>, count: i64, stop: Arc<AtomicBool>) {
    let connect = |endpoints: &mut watch::Receiver<Vec<String>>| -> EtcdStandby {
        standby(endpoints.borrow_and_update().clone(), AuthSession::new(None))
    };
    let mut etcd = connect(&mut endpoints);
    let lifetime = |id: i64| Duration::from_secs(ttl(id).unsigned_abs());
    let granted = Instant::now();
    let mut expiries: HashMap<i64, Instant> =
        (1..=count).map(|id| (id, granted + lifetime(id))).collect();
    while !stop.load(Ordering::Relaxed) {
        if endpoints.has_changed().unwrap_or_default() {
            etcd = connect(&mut endpoints);
        }
        let now = Instant::now();
        let is_due = |(id, end): &(&i64, &Instant)| **end < now + lifetime(**id) * 2 / 3;
        let mut due: Vec<(Instant, LeaseId)> =
            expiries.iter().filter(is_due).map(|(id, end)| (*end, LeaseId(*id))).collect();
        due.sort_unstable();
        let due: Vec<LeaseId> = due.into_iter().map(|(_, id)| id).take(RENEWALS_MAX).collect();
        if let Ok(ttls) = etcd.renew(&due).await {
            for (lease, ttl) in due.iter().zip(ttls) {
                match ttl {
                    Some(_) => expiries.insert(lease.0, now + lifetime(lease.0)),
                    // A client never retries a lease that the server reports as expired.
                    None => expiries.remove(&lease.0),
                };
            }
        }
        if due.len() < RENEWALS_MAX {
            tokio::time::sleep(POLL_EVERY).await;
        }
    }
}

async fn write(client: Client, writer: usize, stop: Arc<AtomicBool>) {
    let mut kv = client.kv_client();
    for number in 0_u64.. {
        if stop.load(Ordering::Relaxed) {
            return;
        }
        let put = kv.put(format!("w{writer}/{}", number % 100), number.to_string(), None);
        if put.await.is_err() || !*IS_SOAK {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

async fn leased(cluster: &Cluster) -> Result<i64> {
    let mut client = cluster.client().await?;
    let counted = GetOptions::new().with_prefix().with_count_only();
    Ok(client.get("leased/", Some(counted)).await?.count())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leases_of_living_clients_survive_a_switchover() -> Result<()> {
    let count = count()?;
    // Not aligned by default: under full load, catching up on revisions would add to the write
    // outage.
    let revisions = std::env::var("ETCD_SYNCER_TEST_REVISIONS").unwrap_or("any".to_owned());
    let pair =
        Pair::builder(Version::V3_6, Version::V3_6).args([format!("--revisions={revisions}")]);
    let mut pair = pair.start().await?;
    grant_with_keys(&pair.primary, count).await?;
    let stop = Arc::new(AtomicBool::new(false));
    let (endpoints, receiver) = watch::channel(pair.primary.client_endpoints());
    let renewing = tokio::spawn(renew(receiver, count, Arc::clone(&stop)));
    let client = pair.primary.client().await?;
    let writers = (0..WRITERS).map(|writer| {
        let writing = write(client.clone(), writer, Arc::clone(&stop));
        tokio::spawn(writing)
    });
    let writers: Vec<_> = writers.collect();
    wait_phase(&mut pair.syncer, "streaming").await?;
    ensure!(leased(&pair.primary).await? == count, "keys expired before the switchover");

    let done = pair.switch_ahead_of_clients(&["--accept-inexact-keys"]).await?;
    // Leases that expired before the freeze are not the switchover's fault.
    let expected = leased(&pair.primary).await?;
    ensure!(expected > count * 9 / 10, "{expected} of {count}");
    endpoints.send_replace(pair.standby.client_endpoints());
    // The leases are granted while clients can still write.
    let steps = step_ids(&done);
    let mut before_freeze = steps.iter().take_while(|id| **id != "primary-frozen");
    ensure!(before_freeze.any(|id| *id == "leases-granted-early"), "{steps:?}");
    let for_leases = outage_for_leases(&done)?;
    let outage = done["seconds_without_writes"].as_f64().context("no time")?;
    println!("{count} leases: {outage:.2} s without writes, {for_leases:.2} of them for leases");
    if *IS_SOAK {
        ensure!(for_leases < 4.0, "{for_leases} s for leases");
        tokio::time::sleep(Duration::from_secs(3 * SHORTEST.unsigned_abs())).await;
    } else {
        ensure!(steps.contains(&"leases-renewed"), "{steps:?}");
        assert_renewable(&pair.standby, count).await?;
    }
    stop.store(true, Ordering::Relaxed);
    futures_util::future::try_join_all(writers).await?;
    renewing.await?;
    let left = leased(&pair.standby).await?;
    ensure!(left == expected, "{left} of {expected} keys of running clients are left");
    Ok(())
}

/// The seconds that a switchover spent on leases while the primary was frozen.
fn outage_for_leases(report: &Value) -> Result<f64> {
    let ids =
        ["leases-granted", "keys-attached", "leases-renewed", "leases-expired-before-renewal"];
    let mut total = 0.0;
    for step in report["steps"].as_array().context("no steps")? {
        let seconds = step["seconds"].as_f64().context("no seconds")?;
        println!("{seconds:>7.2} s  {}", step["what"]);
        if ids.iter().any(|id| step["id"] == *id) {
            total += seconds;
        }
    }
    Ok(total)
}

/// Asserts that a client can renew each lease, and gets the TTL that the primary granted.
async fn assert_renewable(cluster: &Cluster, count: i64) -> Result<()> {
    let mut etcd = standby(cluster.client_endpoints(), AuthSession::new(None));
    let ttls = etcd.renew(&Vec::from_iter((1..=count).map(LeaseId))).await?;
    let expected = (1..=count).map(|id| Some(ttl(id)));
    ensure!(ttls.iter().copied().eq(expected), "{ttls:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leases_that_end_during_the_preparation_are_revoked_before_the_freeze() -> Result<()> {
    let pair = Pair::builder(Version::V3_6, Version::V3_6).key("a", "1");
    let mut pair = Box::pin(pair.seeded().start()).await?;
    grant_with_keys(&pair.primary, 500).await?;
    pair.wait_in_sync().await?;
    let merges = || Ok::<_, anyhow::Error>(pair.syncer.log()?.matches("merging-revisions").count());
    let merges_before = merges()?;
    // The grants without a revision have put the standby ahead, so some keys share a revision.
    let args = pair.move_args(&["--accept-inexact-keys"])?;
    let args = as_strs(&args);
    let mut switch = run_until_step("switch", &pair.standby, &args, "leases-granted-early").await?;
    // A lease with a TTL of 30 s must not expire instead.
    let ended = Vec::from_iter((1..=300).filter(|id| id % 10 != 0).map(LeaseId));
    let mut primary = standby(pair.primary.client_endpoints(), AuthSession::new(None));
    primary.revoke(&ended).await?;
    wait_same_keys_and_values(&pair.primary, &pair.standby, PATIENCE).await?;

    while switch.next_step().await?.context("no freeze")? != "primary-frozen" {}
    let mut new = standby(pair.standby.client_endpoints(), AuthSession::new(None));
    let left = new.query_leases(&ended).await?.into_iter().flatten().count();
    ensure!(left == 0, "{left} revokes were left to the pause");
    ensure!(merges()? == merges_before, "the revokes have caused a merge");
    switch.finish().await?.assert_success()?;
    ensure!(leased(&pair.standby).await? == leased(&pair.primary).await?);
    Ok(())
}

/// grpc-proxy responds on behalf of all members, and hides which one served a request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_is_promoted_through_a_proxy() -> Result<()> {
    let mut pair = Pair::start(Version::V3_6, Version::V3_6).await?;
    grant_with_keys(&pair.primary, 20).await?;
    pair.wait_same().await?;
    pair.primary.kill(0)?;
    let proxy = GrpcProxy::start(&pair.standby, &[]).await?;
    let urls = std::slice::from_ref(&proxy.url);
    let promoting = report_via(urls, "promote", &pair.standby, &["--yes"]);
    let done = tokio::time::timeout(PATIENCE, promoting).await??;
    ensure!(leased(&pair.standby).await? == 20, "{done}");
    Ok(())
}
