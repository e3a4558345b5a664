//! Simulates a service registry, in which each service instance has a key and renews its own lease.
//! Some deregister, some disappear, and new ones register. Each change must reach the standby
//! within a second.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_client::{Client, LeaseGrantOptions, PutOptions};
use etcd_syncer_harness::{Cluster, Pair, Version, connect, wait_same};
use tokio::task::JoinSet;

use crate::lag_recorder::{delays, observe, show};
use crate::settings::{setting, sized};

const TTL: i64 = 10;
const CLIENTS: usize = 32;
const KEEPERS: usize = 4;
const PREFIX: &str = "svc/";

/// The leases to keep alive, each with the number of the keeper task that renews it.
#[derive(Debug, Default)]
struct Alive(Mutex<BTreeMap<i64, usize>>);

impl Alive {
    fn change<T>(&self, change: impl FnOnce(&mut BTreeMap<i64, usize>) -> T) -> T {
        change(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn of(&self, keeper: usize) -> Vec<i64> {
        self.change(|alive| {
            let ids = alive.iter().filter(|(_, number)| **number == keeper);
            ids.map(|(id, _)| *id).collect()
        })
    }
}

/// Renews the leases of one keeper every three seconds, all in one stream.
async fn keep(client: Client, keeper: usize, alive: Arc<Alive>) -> Result<()> {
    loop {
        let started = Instant::now();
        let ids = alive.of(keeper);
        if let Some(first) = ids.first() {
            let opened = client.lease_client().keep_alive(*first).await;
            let (mut keeper, mut responses) = match opened {
                Ok(opened) => opened,
                // The first lease was just revoked.
                Err(_) => continue,
            };
            let count = ids.len();
            let reading = async move {
                for _ in 0..count {
                    responses.message().await?.context("the stream ended")?;
                }
                anyhow::Ok(())
            };
            let sending = async move {
                for id in ids {
                    keeper.id = id;
                    keeper.keep_alive().await?;
                }
                anyhow::Ok(keeper)
            };
            let (_keeper, ()) = tokio::try_join!(sending, reading)?;
        }
        tokio::time::sleep(Duration::from_secs(3).saturating_sub(started.elapsed())).await;
    }
}

/// Registers service instances, each with a lease and a key.
async fn register(endpoints: &[String], ids: Vec<i64>, alive: &Arc<Alive>) -> Result<()> {
    let mut tasks = JoinSet::new();
    for chunk in ids.chunks(ids.len().div_ceil(CLIENTS).max(1)) {
        let chunk = chunk.to_vec();
        let alive = Arc::clone(alive);
        let mut client = connect(endpoints).await?;
        tasks.spawn(async move {
            for id in chunk {
                let options = LeaseGrantOptions::new().with_id(id);
                client.lease_grant(TTL, Some(options)).await?;
                let keeper = usize::try_from(id)? % KEEPERS;
                alive.change(|alive| alive.insert(id, keeper));
                let options = PutOptions::new().with_lease(id);
                let address = format!("10.0.{}.{}:80", id / 256 % 256, id % 256);
                client.put(format!("{PREFIX}{id:08}"), address, Some(options)).await?;
            }
            anyhow::Ok(())
        });
    }
    while let Some(done) = tasks.join_next().await {
        done??;
    }
    Ok(())
}

async fn registry(from: Version, to: Version) -> Result<()> {
    let instances = setting::<usize>("LEASES", sized(20_000, 2_000))?;
    let seconds = setting::<usize>("SECONDS", sized(60, 5))?;
    let rate = setting::<usize>("RATE", 200)?;
    println!("{from:?} -> {to:?}: {instances} leases, {rate} registrations/s");
    let cluster = |version| Cluster::builder(version).log_level("error");
    let mut pair = Pair::start(cluster(from), cluster(to)).await?;
    let primary = &pair.primary;
    let standby = &pair.standby;
    let syncer = &mut pair.syncer;
    let alive = Arc::new(Alive::default());
    for keeper in 0..KEEPERS {
        tokio::spawn(keep(primary.client().await?, keeper, Arc::clone(&alive)));
    }
    let endpoints = primary.client_endpoints();
    let next = i64::try_from(instances)? + 1;
    let all: VecDeque<i64> = (1..next).collect();
    let started = Instant::now();
    register(&endpoints, all.iter().copied().collect(), &alive).await?;
    println!("all registered in {:.1?}", started.elapsed());
    syncer
        .wait_status("all leases", Duration::from_secs(120), |status| {
            status["primary_state"]["leases"].as_u64() == u64::try_from(instances).ok()
        })
        .await?;
    let on_primary = observe(primary.client().await?, PREFIX).await?;
    let on_standby = observe(standby.client().await?, PREFIX).await?;
    let cpu = syncer.cpu_seconds()?;
    let mut churn = Churn { endpoints, alive: Arc::clone(&alive), present: all, next };
    churn.run(seconds, rate).await?;
    let cpu = (syncer.cpu_seconds()? - cpu) / seconds as f64;

    // Wait for the leases of the vanished service instances to expire.
    tokio::time::sleep(Duration::from_secs(20)).await;
    let puts = delays(&on_primary, &on_standby, true);
    let deletes = delays(&on_primary, &on_standby, false);
    show("puts", &puts);
    show("deletes", &deletes);
    println!("etcd-syncer used {cpu:.2} cores at {rate} registrations/s");
    println!("{}", syncer.status().await?["batches"]);
    for last in [puts.last(), deletes.last()] {
        let last = last.context("no events were replicated")?;
        ensure!(*last < 1_000, "more than a second behind: {last} ms");
    }
    wait_same(primary, standby, Duration::from_secs(120)).await
}

/// Registers and removes service instances at a steady rate.
struct Churn {
    endpoints: Vec<String>,
    alive: Arc<Alive>,
    /// The registered service instances, in the order of their consecutive ids.
    present: VecDeque<i64>,
    next: i64,
}

impl Churn {
    /// Each second, `rate` service instances register and as many leave: half revoke their lease,
    /// and half just stop renewing it.
    async fn run(&mut self, seconds: usize, rate: usize) -> Result<()> {
        let mut client = connect(&self.endpoints).await?;
        for _ in 0..seconds {
            let started = Instant::now();
            let mut deregistering = Vec::new();
            for number in 0..rate {
                let Some(id) = self.present.pop_front() else {
                    break;
                };
                self.alive.change(|alive| alive.remove(&id));
                if number % 2 == 0 {
                    deregistering.push(id);
                }
            }
            for id in deregistering {
                client.lease_revoke(id).await?;
            }
            let new_ids: Vec<i64> = (self.next..).take(rate).collect();
            self.next += i64::try_from(rate)?;
            self.present.extend(&new_ids);
            register(&self.endpoints, new_ids, &self.alive).await?;
            let left = Duration::from_secs(1).saturating_sub(started.elapsed());
            tokio::time::sleep(left).await;
        }
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn registry_3_5_to_3_6() -> Result<()> {
    Box::pin(registry(Version::V3_5, Version::V3_6)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn registry_3_7_to_3_4() -> Result<()> {
    Box::pin(registry(Version::V3_7, Version::V3_4)).await
}
