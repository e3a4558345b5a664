//! Moves 100 watchers that connect through `etcd grpc-proxy`, which in turn connects through
//! HAProxy.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_client::{Client, WatchOptions};
use etcd_syncer_harness::Site::Paris;
use etcd_syncer_harness::{
    CertificateSpec, NamedSites, Process, Version, connect, eventually, free_port,
};
use tokio::task::JoinSet;
use tokio::time::{interval, sleep, timeout};

use super::{SOON, perform, tour_length};

const WATCHERS: usize = 100;
const PERIOD: Duration = Duration::from_millis(500);
const KEY: &str = "watched";

#[derive(Default)]
struct Watcher {
    /// The revision of the latest event. A read does not count.
    revision: AtomicI64,
    watches: AtomicUsize,
}

impl Watcher {
    /// Reads the key and watches it from there, until the watch is cancelled or fails.
    async fn watch(&self, client: &mut Client) -> Result<()> {
        let read = client.get(KEY, None).await?;
        let next = read.header().context("no header")?.revision() + 1;
        let options = WatchOptions::new().with_start_revision(next);
        let mut stream = client.watch(KEY, Some(options)).await?;
        self.watches.fetch_add(1, Relaxed);
        while let Some(response) = stream.message().await? {
            ensure!(!response.canceled(), "cancelled");
            for key in response.events().iter().filter_map(|event| event.kv()) {
                self.revision.store(key.mod_revision(), Relaxed);
            }
        }
        Ok(())
    }
}

/// Keeps putting until `done` has completed and ten more puts have succeeded. Returns the last
/// revision, and the longest time between two successful puts.
async fn put_during(
    client: &mut Client,
    done: impl Future<Output = Result<()>>,
) -> Result<(i64, Duration)> {
    let left = AtomicI64::new(i64::MAX);
    let putting = async {
        let mut ticks = interval(PERIOD);
        let mut last = Instant::now();
        let mut gap = Duration::ZERO;
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            ensure!(last.elapsed() < SOON, "no put succeeds");
            if let Ok(Ok(put)) = timeout(2 * PERIOD, client.put(KEY, "", None)).await {
                (gap, last) = (gap.max(last.elapsed()), Instant::now());
                if left.fetch_sub(1, Relaxed) == 1 {
                    return Ok((put.header().context("no header")?.revision(), gap));
                }
            }
        }
    };
    let done = async { done.await.map(|()| left.store(10, Relaxed)) };
    Ok(tokio::try_join!(putting, done)?.0)
}

async fn wait_for_all(watchers: &[Arc<Watcher>], revision: i64) -> Result<()> {
    eventually("all watchers have the last put", SOON, async || {
        let seen = watchers.iter().map(|watcher| watcher.revision.load(Relaxed));
        let count = seen.filter(|seen| *seen == revision).count();
        ensure!(count == WATCHERS, "{count} have revision {revision}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_watchers_reach_the_last_revision() -> Result<()> {
    let (mut sites, haproxy) = NamedSites::production(Version::V3_6).await?;
    // The proxy rejects a certificate with a common name, and these watchers do not log in.
    sites[Paris].client().await?.auth_disable().await?;
    let security = sites[Paris].security().context("the cluster has no TLS")?;
    let files = security.issue_like(&CertificateSpec::new("", &[]), "proxy")?;
    let directory = tempfile::tempdir()?;
    let address = format!("127.0.0.1:{}", free_port()?);
    let mut command = Command::new(&sites[Paris].binaries()?.etcd);
    command
        .args(["grpc-proxy", "start", "--listen-addr", &address])
        .args(["--advertise-client-url", &address])
        .args(["--endpoints", &haproxy.url()])
        .args(["--cacert", &security.ca_file()])
        .arg(format!("--cert={}", files.cert.display()))
        .arg(format!("--key={}", files.key.display()))
        .current_dir(directory.path());
    let proxy = Process::spawn("grpc-proxy", command, &directory.path().join("log"))?;

    let mut tasks = JoinSet::<()>::new();
    let mut watchers = Vec::new();
    for _ in 0..WATCHERS {
        let watcher = Arc::<Watcher>::default();
        let mut client = connect(&[&address]).await?;
        watchers.push(Arc::clone(&watcher));
        tasks.spawn(async move {
            loop {
                let _ended = Box::pin(watcher.watch(&mut client)).await;
                sleep(PERIOD).await;
            }
        });
    }
    let watches =
        || -> usize { watchers.iter().map(|watcher| watcher.watches.swap(0, Relaxed)).sum() };
    let mut client = connect(&[&address]).await?;
    let started = put_during(&mut client, async { Ok(()) }).await;
    let (revision, _) = started.with_context(|| proxy.log_excerpt())?;
    wait_for_all(&watchers, revision).await?;
    ensure!(watches() == WATCHERS, "watches ended before any move");
    for step in 0..tour_length()? {
        let moving = async { Box::pin(perform(&mut sites, &haproxy, step)).await.map(drop) };
        let (revision, gap) = put_during(&mut client, moving).await?;
        let reached = wait_for_all(&watchers, revision).await;
        reached.with_context(|| proxy.log_excerpt())?;
        println!(
            "  grpc-proxy: {gap:.1?} without writes; {WATCHERS} watchers reached revision \
             {revision}; {} watches were restarted",
            watches()
        );
    }
    Ok(())
}
