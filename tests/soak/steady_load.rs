//! A primary under steady load and its standby, for soak tests that disrupt etcd-syncer in rounds
//! and measure the replication lag of each round.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_client::Client;
use tokio::task::JoinSet;

use crate::harness::{Cluster, META_PREFIX, eventually, read_keys, wait_same_keys_and_values};
use crate::lag_recorder::{EventTimes, delays, observe};

const PUTS_PER_SECOND: u32 = 1_000;
const WRITERS: u32 = 20;
/// How long the standby may take to catch up.
const SOON: Duration = Duration::from_secs(60);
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
    there: EventTimes,
    here: EventTimes,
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
    pub(crate) async fn new(primary: Cluster, standby: Cluster) -> Result<Self> {
        let round = Arc::<AtomicUsize>::default();
        let mut writers = JoinSet::new();
        for writer in 0..WRITERS {
            writers.spawn(write(primary.client().await?, writer, Arc::clone(&round)));
        }
        Ok(Self {
            primary,
            standby,
            round,
            writers,
        })
    }

    /// Starts a round, which has its own key prefix.
    pub(crate) async fn begin(&self, round: usize) -> Result<Round> {
        let prefix = format!("{round:03}/");
        let there = observe(self.primary.client().await?, &prefix).await?;
        let here = observe(self.standby.client().await?, &prefix).await?;
        self.round.store(round, Ordering::Relaxed);
        Ok(Round {
            prefix,
            there,
            here,
        })
    }

    /// Waits until the standby has every write so far, and returns the round's maximum lag in
    /// milliseconds.
    pub(crate) async fn settle(&self, round: &Round) -> Result<u128> {
        let last = format!("{}last", round.prefix);
        let mut client = self.primary.client().await?;
        client.put(last.as_str(), "", None).await?;
        let mut client = self.standby.client().await?;
        eventually("the standby has all of it", SOON, async || {
            let found = client.get(last.as_str(), None).await?;
            ensure!(found.count() == 1, "not yet");
            Ok(())
        })
        .await?;
        let delays = delays(&round.there, &round.here, true);
        delays.last().copied().context("nothing was written")
    }

    /// Stops writing, and checks that the clusters are equal and that each key was written exactly
    /// once.
    pub(crate) async fn end(mut self) -> Result<()> {
        self.round.store(OVER, Ordering::Relaxed);
        let mut puts = 0;
        while let Some(written) = self.writers.join_next().await {
            puts += written??;
        }
        wait_same_keys_and_values(&self.primary, &self.standby, SOON).await?;
        let (_, here) = read_keys(&self.standby.client().await?).await?;
        let twice = here
            .iter()
            .find(|(key, stored)| !key.starts_with(META_PREFIX) && stored.version > 1);
        ensure!(twice.is_none(), "written twice: {twice:?}");
        println!("{puts} puts, equal, each written once");
        Ok(())
    }
}
