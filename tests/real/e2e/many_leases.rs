//! Tests moving clients that keep thousands of leases alive: the write outage must not depend on
//! the number of leases, and no key of a running client may be lost.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_client::{Client, GetOptions, PutOptions, Txn, TxnOp};
use etcd_syncer::etcd::auth_session::AuthSession;
use etcd_syncer::etcd::ids::LeaseId;
use etcd_syncer::standby::{EtcdStandby, Leases as _};
use tokio::sync::watch;

use crate::harness::{
    Cluster, STREAM, Version, attach, binary, eventually, report, standby, wait_phase,
};

/// The number of leases, unless `ETCD_SYNCER_TEST_LEASES` is set. `make soak` uses 50,000.
const LEASES: i64 = 2_000;
/// The TTL of every tenth lease; the others last up to an hour. The default run uses 10 s, because
/// beside other tests 5 s can pass without a renewal.
static SHORTEST: LazyLock<i64> =
    LazyLock::new(|| if count().ok() == Some(LEASES) { 10 } else { 5 });
const LONGEST: i64 = 3_600;
const WRITERS: usize = 4;
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// The most leases that are renewed in one call.
const AT_ONCE: usize = 2_000;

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
async fn begin(cluster: &Cluster, count: i64) -> Result<()> {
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

/// Renews each lease after a third of its TTL, as clients do, at the endpoints currently in
/// `place`. If many are due, the ones that expire first are renewed first.
async fn renew(mut place: watch::Receiver<Vec<String>>, count: i64, stop: Arc<AtomicBool>) {
    let at = |place: &mut watch::Receiver<Vec<String>>| -> EtcdStandby {
        standby(place.borrow_and_update().clone(), AuthSession::new(None))
    };
    let mut etcd = at(&mut place);
    let lasts = |id: i64| Duration::from_secs(ttl(id).unsigned_abs());
    let granted = Instant::now();
    let mut ends: HashMap<i64, Instant> = (1..=count).map(|id| (id, granted + lasts(id))).collect();
    while !stop.load(Ordering::Relaxed) {
        if place.has_changed().unwrap_or_default() {
            etcd = at(&mut place);
        }
        let now = Instant::now();
        let is_due = |(id, end): &(&i64, &Instant)| **end < now + lasts(**id) * 2 / 3;
        let mut due: Vec<(Instant, LeaseId)> = ends
            .iter()
            .filter(is_due)
            .map(|(id, end)| (*end, LeaseId(*id)))
            .collect();
        due.sort_unstable();
        let due: Vec<LeaseId> = due.into_iter().map(|(_, id)| id).take(AT_ONCE).collect();
        if let Ok(ttls) = etcd.renew(&due).await {
            for (lease, ttl) in due.iter().zip(ttls) {
                match ttl {
                    Some(_) => ends.insert(lease.0, now + lasts(lease.0)),
                    // A client never retries a lease that the server reports as expired.
                    None => ends.remove(&lease.0),
                };
            }
        }
        if due.len() < AT_ONCE {
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }
}

async fn write(client: Client, writer: usize, stop: Arc<AtomicBool>) {
    let mut kv = client.kv_client();
    for number in 0_u64.. {
        if stop.load(Ordering::Relaxed) {
            return;
        }
        let put = kv.put(
            format!("w{writer}/{}", number % 100),
            number.to_string(),
            None,
        );
        if put.await.is_err() {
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
    let cluster = |version| Cluster::builder(version).start();
    let (primary, other) = tokio::try_join!(cluster(Version::V3_6), cluster(Version::V3_6))?;
    // Not aligned by default: under full load, catching up on revisions would add to the write
    // outage.
    let revisions = std::env::var("ETCD_SYNCER_TEST_REVISIONS").unwrap_or("any".to_owned());
    let mut syncer = attach(&primary, &other, &[&format!("--revisions={revisions}")]).await?;
    begin(&primary, count).await?;
    let stop = Arc::new(AtomicBool::new(false));
    let (place, told) = watch::channel(primary.client_endpoints());
    let renewing = tokio::spawn(renew(told, count, Arc::clone(&stop)));
    let client = primary.client().await?;
    let writers = (0..WRITERS).map(|writer| {
        let writing = write(client.clone(), writer, Arc::clone(&stop));
        tokio::spawn(writing)
    });
    let writers: Vec<_> = writers.collect();
    wait_phase(&mut syncer, "streaming").await?;
    tokio::time::sleep(Duration::from_secs(3)).await;
    ensure!(leased(&primary).await? == count, "before the switch-over");

    let urls = primary.endpoints();
    let done = report("switch", &other, &["--yes", "--primary-endpoints", &urls]).await?;
    // Leases that expired before the freeze are not the switchover's fault.
    let expected = leased(&primary).await?;
    ensure!(expected > count * 9 / 10, "{expected} of {count}");
    place.send_replace(other.client_endpoints());
    let mut of_leases = 0.0;
    for step in done["steps"].as_array().context("steps")? {
        let what = step["what"].as_str().context("what")?;
        let seconds = step["seconds"].as_f64().context("seconds")?;
        println!("{seconds:>7.2} s  {what}");
        let is_frozen = ["granted", "attached", "renewed"]
            .iter()
            .any(|verb| what.starts_with(verb));
        if is_frozen && !what.ends_with("without keys") {
            of_leases += seconds;
        }
    }
    let seconds = done["seconds_without_writes"].as_f64().context("no time")?;
    println!("{count} leases: {seconds:.2} s without writes, {of_leases:.2} of them for leases");
    tokio::time::sleep(Duration::from_secs(3 * SHORTEST.unsigned_abs())).await;
    stop.store(true, Ordering::Relaxed);
    futures_util::future::try_join_all(writers).await?;
    renewing.await?;
    let left = leased(&other).await?;
    ensure!(
        left == expected,
        "{left} of {expected} keys of living clients are left"
    );
    ensure!(of_leases < 4.0, "{of_leases} s for leases");
    Ok(())
}

/// grpc-proxy responds on behalf of all members, and hides which one served a request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_is_promoted_through_a_proxy() -> Result<()> {
    let cluster = |version| Cluster::builder(version).start();
    let (mut primary, other) = tokio::try_join!(cluster(Version::V3_6), cluster(Version::V3_6))?;
    let mut syncer = attach(&primary, &other, &[]).await?;
    begin(&primary, 20).await?;
    syncer
        .wait_status("its keys", Duration::from_secs(20), |status| {
            status["primary_state"]["leases"] == 20 && status["not_in_sync"].is_null()
        })
        .await?;
    primary.kill(0)?;
    let port = std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?;
    let etcd = &other.binaries()?.etcd;
    let _proxy = tokio::process::Command::new(etcd)
        .args(["grpc-proxy", "start", "--listen-addr", &port.to_string()])
        // The proxy connects to its own advertised URL, and exits after 5 s if it cannot.
        .args(["--advertise-client-url", &port.to_string()])
        .args(["--endpoints", &other.endpoints()])
        .stdout(std::process::Stdio::null())
        .stderr(std::process::Stdio::null())
        .kill_on_drop(true)
        .spawn()?;
    eventually("the proxy listens", Duration::from_secs(10), async || {
        tokio::net::TcpStream::connect(port)
            .await
            .map_err(Into::into)
    })
    .await?;
    let url = format!("http://{port}");
    let promoted = tokio::process::Command::new(binary())
        .args([
            "promote",
            "--yes",
            "--stream",
            STREAM,
            "--standby-endpoints",
            &url,
        ])
        .kill_on_drop(true)
        .output();
    let promoted = tokio::time::timeout(Duration::from_secs(60), promoted).await??;
    let printed = String::from_utf8_lossy(&promoted.stderr);
    ensure!(promoted.status.success(), "{printed}");
    ensure!(leased(&other).await? == 20, "{printed}");
    Ok(())
}
