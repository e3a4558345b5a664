//! Runs repeated switchovers and failbacks under full load, and checks that no acknowledged write
//! is lost. Also compares the forecast of the pause with the measured pause.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_client::{Client, GetOptions, LeaseGrantOptions, PutOptions};
use etcd_syncer_harness::{
    Cluster, Pair, Site, SitesFile, Source, Version, clusters, fill, wait_same_keys_and_values,
};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::settings::{setting, sized};

/// The default of `ETCD_SYNCER_TEST_SWITCHES`. Every second switchover is a failback.
const SWITCHES: usize = 20;
const WRITERS: usize = 16;
/// The number of keys that each writer cycles through.
const SLOTS: usize = 100;
const LEASES: i64 = 1_000;
const LEASE_TTL: i64 = 3_600;
const SOON: Duration = Duration::from_secs(120);

/// The last acknowledged number for each key of one writer.
type Acknowledged = Arc<Mutex<Vec<u64>>>;

/// The time of the last acknowledged write, and the longest gap between two since the last reset.
#[derive(Debug)]
struct WriteGaps {
    last: Instant,
    longest: Duration,
}

fn lock<T>(shared: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Writes increasing numbers at full speed to the cluster in `target`, until that is `None`.
async fn write(
    writer: usize,
    target: watch::Receiver<Option<Client>>,
    acknowledged: Acknowledged,
    gaps: Arc<Mutex<WriteGaps>>,
) -> u64 {
    for number in 1.. {
        let slot = usize::try_from(number).unwrap_or(0) % SLOTS;
        let key = format!("{writer:02}/{slot:03}");
        loop {
            let Some(client) = target.borrow().clone() else {
                return number;
            };
            let mut kv = client.kv_client();
            let put = kv.put(key.as_str(), number.to_string(), None);
            if put.await.is_ok() {
                break;
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        lock(&acknowledged)[slot] = number;
        let mut gaps = lock(&gaps);
        gaps.longest = gaps.longest.max(gaps.last.elapsed());
        gaps.last = Instant::now();
    }
    0
}

struct Fixture {
    sites: SitesFile,
    /// Paris and Berlin.
    clusters: [Cluster; 2],
    target: watch::Sender<Option<Client>>,
    acknowledged: Vec<Acknowledged>,
    gaps: Arc<Mutex<WriteGaps>>,
}

impl Fixture {
    /// Checks that each key has the number that was acknowledged before the read, or a later one.
    async fn check(&self, cluster: &Cluster) -> Result<()> {
        let mut client = cluster.client().await?;
        for (writer, acknowledged) in self.acknowledged.iter().enumerate() {
            let expected = lock(acknowledged).clone();
            let options = GetOptions::new().with_prefix();
            let found = client.get(format!("{writer:02}/"), Some(options)).await?;
            let mut numbers = vec![0; SLOTS];
            for kv in found.kvs() {
                let slot: usize = kv.key_str()?[3..].parse()?;
                numbers[slot] = kv.value_str()?.parse()?;
            }
            let lost = expected.iter().zip(&numbers).filter(|(one, other)| one > other);
            ensure!(lost.count() == 0, "writer {writer}: {expected:?}, {numbers:?}");
        }
        let options = GetOptions::new().with_prefix().with_count_only();
        let leased = client.get("leased/", Some(options)).await?.count();
        ensure!(leased == LEASES, "{leased} keys with leases");
        Ok(())
    }

    /// Moves the clients to the other cluster, and makes the old primary the standby. Returns the
    /// write downtime in milliseconds.
    async fn switch(&mut self, from: usize) -> Result<u128> {
        let to = 1 - from;
        let names = [Site::Paris, Site::Berlin];
        let commands = self.sites.invocation();
        tokio::time::timeout(SOON, commands.run("status --wait")).await??;
        lock(&self.gaps).longest = Duration::ZERO;
        let words = format!("switch --yes --json --to {}", names[to]);
        let done = commands.try_run(&words).await?.opened_report()?;
        for step in done["steps"].as_array().context("steps")? {
            if step["seconds"].as_f64() > Some(0.3) {
                println!("  {:>6.2} s  {}", step["seconds"], step["what"]);
            }
        }
        let clients = done["clients"].as_str();
        ensure!(matches!(clients, Some("same" | "merged" | "merged_but_locks")), "{done}");
        let client = self.clusters[to].client().await?;
        self.target.send_replace(Some(client));
        tokio::time::sleep(Duration::from_secs(1)).await;
        let longest = lock(&self.gaps).longest;
        self.check(&self.clusters[to]).await?;

        let back = self.sites.rejoin(names[from], &["--yes"]).await?;
        ensure!(back["saved"].is_null() && back["is_aligned"] == true, "{back}");
        ensure!(back["has_other_writers"] == false, "{back}");
        println!(
            "{longest:?} without writes, {} s in the command; rejoin: {} revisions, {} keys",
            done["seconds_without_writes"], back["revisions"], back["keys_written"]
        );
        Ok(longest.as_millis())
    }
}

async fn leases(client: &Client) -> Result<()> {
    for id in 1..=LEASES {
        let options = LeaseGrantOptions::new().with_id(id);
        client.lease_client().grant(LEASE_TTL, Some(options)).await?;
        let options = PutOptions::new().with_lease(id);
        client.kv_client().put(format!("leased/{id}"), "", Some(options)).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn switchovers_lose_no_acknowledged_write() -> Result<()> {
    let switches = setting("SWITCHES", sized(SWITCHES, 4))?;
    let (one, other) = clusters(Version::V3_5, Version::V3_6).await?;
    let sites = SitesFile::write(&one, &other, Source::Raft, "exact-replay-max: 30s")?;
    sites.invocation().run("attach --yes --to berlin").await?;
    leases(&one.client().await?).await?;
    let (target, current) = watch::channel(Some(one.client().await?));
    let gaps = Arc::new(Mutex::new(WriteGaps { last: Instant::now(), longest: Duration::ZERO }));
    let mut fixture = Fixture {
        sites: sites.started()?,
        clusters: [one, other],
        target,
        acknowledged: (0..WRITERS).map(|_| Acknowledged::default()).collect(),
        gaps,
    };
    let mut writers = JoinSet::new();
    for (writer, acknowledged) in fixture.acknowledged.iter().enumerate() {
        *lock(acknowledged) = vec![0; SLOTS];
        let acknowledged = Arc::clone(acknowledged);
        let gaps = Arc::clone(&fixture.gaps);
        writers.spawn(write(writer, current.clone(), acknowledged, gaps));
    }
    let mut took = Vec::new();
    for round in 0..switches {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let switched = Box::pin(fixture.switch(round % 2)).await;
        took.push(switched.with_context(|| format!("switchover {round}"))?);
    }
    fixture.target.send_replace(None);
    let written: u64 = writers.join_all().await.into_iter().sum();
    let [one, other] = &fixture.clusters;
    wait_same_keys_and_values(one, other, SOON).await?;
    took.sort_unstable();
    let median = took[took.len() / 2];
    let longest = took[took.len() - 1];
    println!(
        "{switches} switchovers, {written} writes, none lost; without writes: median {median} ms, \
         longest {longest} ms"
    );
    Ok(())
}

/// One case tests the cost per key, and the other the cost per byte.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_forecast_is_an_upper_bound_of_the_pause() -> Result<()> {
    for (keys, value_bytes) in [(50_000, 32), (sized(30_000, 15_000), 5_000)] {
        let standby = Cluster::builder(Version::V3_7).with_fsync();
        let pair = Pair::builder(Version::V3_7, standby).key("a", "1");
        let mut pair = Box::pin(pair.seeded().start()).await?;
        let mut client = pair.primary.client().await?;
        let lease = client.lease_grant(LEASE_TTL, None).await?.id();
        fill(&pair.primary, keys, |_| (value_bytes, lease)).await?;
        pair.wait_in_sync().await?;
        let dry_run = pair.run_move("switch", &["--dry-run"]).await?;
        let forecast = dry_run["pause_seconds"].as_f64().context("no forecast")?;
        let done = pair.run_move("switch", &[]).await?;
        let pause = done["seconds_without_writes"].as_f64().context("no pause")?;
        println!(
            "{keys} keys of {value_bytes} bytes: forecast {forecast:.2} s, pause {pause:.2} s"
        );
        ensure!(pause <= forecast, "{done}");
    }
    Ok(())
}
