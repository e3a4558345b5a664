//! A primary under steady load and its standby, for soak tests that disrupt etcd-syncer in rounds
//! and measure the replication lag of each round.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_client::Client;
use etcd_syncer_harness::{Cluster, META_PREFIX, PATIENCE, eventually, key_differences, read_keys};
use tokio::task::JoinSet;

use crate::lag_recorder::{EventTimes, delays, observe};

const PUTS_PER_SECOND: u32 = 1_000;
const WRITERS: u32 = 20;
/// The round number that stops the writers.
const OVER: usize = usize::MAX;

pub(crate) struct SteadyLoad {
    pub(crate) primary: Cluster,
    pub(crate) standby: Cluster,
    round: Arc<AtomicUsize>,
    writers: JoinSet<Result<u32>>,
}

/// The events seen on both clusters since the round started.
pub(crate) struct Round {
    prefix: String,
    on_primary: EventTimes,
    on_standby: EventTimes,
}

/// Puts new keys, prefixed with the current round's number.
async fn write(client: Client, writer: u32, round: Arc<AtomicUsize>) -> Result<u32> {
    let mut kv = client.kv_client();
    let mut ticks = tokio::time::interval(Duration::from_secs(1) / (PUTS_PER_SECOND / WRITERS));
    for number in 0.. {
        let round = round.load(Ordering::Relaxed);
        if round == OVER {
            return Ok(number);
        }
        ticks.tick().await;
        let key = format!("{round:03}/{writer:02}/{number}");
        kv.put(key, "a value", None).await?;
    }
    Ok(0)
}

impl SteadyLoad {
    /// Starts writing to the primary.
    pub(crate) async fn start(primary: Cluster, standby: Cluster) -> Result<Self> {
        let round = Arc::<AtomicUsize>::default();
        let mut writers = JoinSet::new();
        for writer in 0..WRITERS {
            writers.spawn(write(primary.client().await?, writer, Arc::clone(&round)));
        }
        Ok(Self { primary, standby, round, writers })
    }

    /// Starts a round, which has its own key prefix.
    pub(crate) async fn start_round(&self, round: usize) -> Result<Round> {
        let prefix = format!("{round:03}/");
        let on_primary = observe(self.primary.client().await?, &prefix).await?;
        let on_standby = observe(self.standby.client().await?, &prefix).await?;
        self.round.store(round, Ordering::Relaxed);
        Ok(Round { prefix, on_primary, on_standby })
    }

    /// Waits until the standby has every write so far, and returns the round's maximum lag in
    /// milliseconds.
    pub(crate) async fn settle(&self, round: &Round) -> Result<u128> {
        let marker = format!("{}last", round.prefix);
        self.wait_caught_up(&marker).await?;
        // A read can return a key before a watch delivers its event.
        eventually("both watches have the last write", PATIENCE, async || {
            ensure!(round.on_primary.has_put(&marker), "not on the primary");
            ensure!(round.on_standby.has_put(&marker), "not on the standby");
            Ok(())
        })
        .await?;
        let delays = delays(&round.on_primary, &round.on_standby, true);
        delays.last().copied().context("nothing was written")
    }

    /// Puts a new key into the primary, and waits until the standby has it.
    async fn wait_caught_up(&self, marker: &str) -> Result<()> {
        let put = self.primary.client().await?.put(marker, "", None).await?;
        let due = put.header().map_or(0, |header| header.revision());
        let mut client = self.standby.client().await?;
        eventually("the standby has caught up", PATIENCE, async || {
            let found = client.get(marker, None).await?;
            let reached = found.header().map_or(0, |header| header.revision());
            ensure!(
                found.count() == 1,
                "no {marker} of the primary's revision {due}; the standby is at revision {reached}"
            );
            Ok(())
        })
        .await
    }

    /// Stops writing, and checks that the clusters are equal and that each key was written exactly
    /// once.
    pub(crate) async fn stop_and_compare(mut self) -> Result<()> {
        self.round.store(OVER, Ordering::Relaxed);
        let mut puts = 0;
        while let Some(written) = self.writers.join_next().await {
            puts += written?.context("a put to the primary failed")?;
        }
        // Only replication has a deadline. Reading hundreds of thousands of keys can take minutes.
        self.wait_caught_up("last").await?;
        let started = Instant::now();
        let read = async |cluster: &Cluster| read_keys(&cluster.client().await?).await;
        let keys = Box::pin(read(&self.primary)).await;
        let (_, keys) = keys.context("read the primary")?;
        let copies = Box::pin(read(&self.standby)).await;
        let (_, copies) = copies.context("read the standby")?;
        let took = started.elapsed();
        println!("read {} keys from both clusters in {took:.1?}", keys.len());
        let mut differences = key_differences(&keys, &copies);
        let count = differences.len();
        differences.truncate(20);
        ensure!(count == 0, "{count} keys differ: {differences:#?}");
        let twice =
            copies.iter().find(|(key, stored)| !key.starts_with(META_PREFIX) && stored.version > 1);
        ensure!(twice.is_none(), "written twice: {twice:?}");
        println!("{puts} puts, equal, each written once");
        Ok(())
    }
}
