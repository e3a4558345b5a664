//! Tests a failover after the whole primary is lost under load: how long it takes until the standby
//! accepts writes, and which keys, leases and users the clients find there.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_client::{Client, ConnectOptions, LeaseGrantOptions, Permission, PutOptions, Txn, TxnOp};
use etcd_syncer_harness::{
    Cluster, Login, PASSWORD, Version, attach_seeded, clusters, eventually, read_keys, report,
    wait_same_keys_and_values,
};
use futures_util::stream::{self, StreamExt, TryStreamExt};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Members per cluster. With three each, the test would only measure contention for two cores.
const MEMBERS: usize = 1;
const KEYS: usize = 100_000;
const LEASES: usize = 10_000;
/// Half of the lease holders stop renewing before the primary is lost.
const RENEWED: usize = LEASES / 2;
const TTL: i64 = 60;
const PUTS_PER_SECOND: usize = 1_000;
const WRITERS: usize = 40;
const UNDER_LOAD: Duration = Duration::from_secs(10);
const SOON: Duration = Duration::from_secs(120);

async fn fill(client: &Client) -> Result<()> {
    let parts = (0..KEYS).step_by(100).map(|first| {
        let puts = (first..first + 100).map(|number| {
            let value = vec![b'v'; 256];
            TxnOp::put(format!("data/{number:06}"), value, None)
        });
        let puts: Vec<TxnOp> = puts.collect();
        let mut kv = client.kv_client();
        async move { kv.txn(Txn::new().and_then(puts)).await }
    });
    let parts = stream::iter(parts).buffer_unordered(8);
    parts.try_for_each(|_| async { Ok(()) }).await?;
    Ok(())
}

async fn grant(client: &Client, ids: &[i64]) -> Result<()> {
    let grants = ids.iter().map(|id| {
        let mut leases = client.lease_client();
        let mut kv = client.kv_client();
        async move {
            let id = *id;
            let options = LeaseGrantOptions::new().with_id(id);
            leases.grant(TTL, Some(options)).await?;
            let held = PutOptions::new().with_lease(id);
            kv.put(format!("held/{id:05}"), "", Some(held)).await
        }
    });
    let grants = stream::iter(grants).buffer_unordered(64);
    grants.try_for_each(|_| async { Ok(()) }).await?;
    Ok(())
}

/// Renews leases on the current cluster until `stop` is set. Returns the number of leases that
/// expired.
async fn keep_alive(
    ids: Vec<i64>,
    current: watch::Receiver<Client>,
    stop: Arc<AtomicBool>,
) -> usize {
    let mut lost = BTreeSet::new();
    while !stop.load(Ordering::Relaxed) {
        let client = current.borrow().clone();
        let renewing = async {
            let mut leases = client.lease_client();
            let (mut keeper, mut responses) = leases.keep_alive(ids[0]).await.ok()?;
            for id in &ids {
                keeper.id = *id;
                keeper.keep_alive().await.ok()?;
                let response = responses.message().await.ok()??;
                if response.ttl() <= 0 {
                    lost.insert(*id);
                }
            }
            Some(())
        };
        let renewed = tokio::time::timeout(Duration::from_secs(10), renewing).await;
        let wait = match renewed {
            Ok(Some(())) => Duration::from_secs(15),
            Ok(None) | Err(_) => Duration::from_millis(200),
        };
        tokio::time::sleep(wait).await;
    }
    lost.len()
}

/// Puts new keys until the primary is lost. Returns each acknowledged key with its revision.
async fn write(client: Client, writer: usize, total: Arc<AtomicUsize>) -> Vec<(String, i64)> {
    let mut kv = client.kv_client();
    let pause = Duration::from_secs(1) * u32::try_from(WRITERS).unwrap_or(1);
    let pause = pause / u32::try_from(PUTS_PER_SECOND).unwrap_or(1);
    let mut ticks = tokio::time::interval(pause);
    let mut acknowledged = Vec::new();
    for number in 0.. {
        ticks.tick().await;
        let key = format!("new/{writer}/{number}");
        let Ok(response) = kv.put(key.as_str(), "", None).await else {
            break;
        };
        total.fetch_add(1, Ordering::Relaxed);
        let revision = response.header().map_or(0, |header| header.revision());
        acknowledged.push((key, revision));
    }
    acknowledged
}

async fn fail_over(from: Version, to: Version) -> Result<()> {
    let cluster = |version| {
        let builder = Cluster::builder(version).members(MEMBERS);
        builder.secured(Login::Passwords)
    };
    let (mut primary, mut standby) = clusters(cluster(from), cluster(to)).await?;
    let mut client = primary.client().await?;
    client.role_add("app").await?;
    let all = Permission::read_write("new/").with_prefix();
    client.role_grant_permission("app", all).await?;
    client.user_add("alice", PASSWORD, None).await?;
    client.user_grant_role("alice", "app").await?;
    fill(&client).await?;
    let syncer = attach_seeded(&primary, &mut standby).await?;
    let (moved, current) = watch::channel(client.clone());
    let stop = Arc::new(AtomicBool::new(false));
    let dead = Arc::new(AtomicBool::new(false));
    let mut renewed = JoinSet::new();
    let mut abandoned = JoinSet::new();
    let ids: Vec<i64> = (1..).take(LEASES).collect();
    for (number, ids) in ids.chunks(500).enumerate() {
        grant(&client, ids).await?;
        let is_renewed = number * 500 < RENEWED;
        let (clients, stop) = match is_renewed {
            true => (&mut renewed, &stop),
            false => (&mut abandoned, &dead),
        };
        clients.spawn(keep_alive(ids.to_vec(), current.clone(), Arc::clone(stop)));
    }
    wait_same_keys_and_values(&primary, &standby, 3 * SOON).await?;
    dead.store(true, Ordering::Relaxed);
    let lost: usize = abandoned.join_all().await.into_iter().sum();
    ensure!(lost == 0, "{lost} leases expired before the loss");

    let total = Arc::new(AtomicUsize::new(0));
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        writers.spawn(write(client.clone(), writer, Arc::clone(&total)));
    }
    tokio::time::sleep(UNDER_LOAD).await;
    let rate = total.load(Ordering::Relaxed) as f64 / UNDER_LOAD.as_secs_f64();
    let status = syncer.status().await?;
    println!("{from} -> {to}: {rate:.0} writes/s, lag {}", status["lag"]);

    let killed = Instant::now();
    for member in 0..primary.size() {
        primary.kill(member)?;
    }
    let urls = primary.endpoints();
    let ca = primary.security().context("no TLS")?.ca_file();
    let args = ["--yes", "--primary-endpoints", &urls, "--primary-cacert", &ca];
    let done = report("promote", &standby, &args).await?;
    let promoted = standby.client().await?;
    promoted.kv_client().put("first", "", None).await?;
    let took = killed.elapsed();
    moved.send_replace(promoted.clone());
    println!("the command exited {took:.2?} after the kill");
    let mut promotion = 0.0;
    let mut is_open = false;
    for step in done["steps"].as_array().context("steps")? {
        let seconds = step["seconds"].as_f64().context("seconds")?;
        println!("  {seconds:>6.2} s  {}", step["what"]);
        if !is_open {
            promotion += seconds;
        }
        is_open |= step["id"] == "standby-opened";
    }
    ensure!(is_open, "no step opened the standby: {done}");
    println!("promotion, until the standby accepted writes: {promotion:.2} s");

    check_writes(&promoted, writers, done["revision"].as_i64()).await?;
    let access = standby.security().context("no TLS")?.access(true)?;
    let options = ConnectOptions::new().with_tls(access.tls);
    let options = options.with_user("alice", PASSWORD);
    let mut alice = Client::connect(standby.client_endpoints(), Some(options)).await?;
    alice.put("new/alice", "", None).await?;

    let held = async || -> Result<usize> {
        let (_, keys) = read_keys(&promoted).await?;
        Ok(keys.keys().filter(|key| key.starts_with(b"held/")).count())
    };
    ensure!(held().await? == LEASES, "leased keys expired too early");
    eventually("the keys of dead clients expire", SOON, async || {
        let left = held().await?;
        ensure!(left == RENEWED, "{left} are left");
        Ok(())
    })
    .await?;
    let gone = killed.elapsed();
    println!("keys of dead clients were gone {gone:.0?} after the kill, with a TTL of {TTL} s");
    tokio::time::sleep(Duration::from_secs(5)).await;
    ensure!(held().await? == RENEWED, "a running client lost its key");
    stop.store(true, Ordering::Relaxed);
    let lost: usize = renewed.join_all().await.into_iter().sum();
    ensure!(lost == 0, "{lost} running clients lost their leases");
    ensure!(promotion < 10.0, "the promotion took {promotion:.1} s");
    Ok(())
}

/// Checks that the standby has every write up to the reported revision, and no later one.
async fn check_writes(
    standby: &Client,
    writers: JoinSet<Vec<(String, i64)>>,
    revision: Option<i64>,
) -> Result<()> {
    let revision = revision.context("a revision")?;
    let (_, keys) = read_keys(standby).await?;
    let acknowledged = writers.join_all().await.concat();
    let mut lost = 0;
    for (key, written) in &acknowledged {
        let is_present = keys.contains_key(key.as_bytes());
        ensure!(is_present == (*written <= revision), "{key} of {written}, up to {revision}");
        lost += usize::from(!is_present);
    }
    println!("{lost} of {} acknowledged writes are lost", acknowledged.len());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failover_under_load_from_3_5_to_3_6() -> Result<()> {
    Box::pin(fail_over(Version::V3_5, Version::V3_6)).await
}
