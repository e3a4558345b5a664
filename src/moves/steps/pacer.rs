//! Makes the preparation of a switchover yield to replication.
//!
//! An aligned standby gets one transaction per revision. Behind thousands of the command's requests
//! those would fall so far behind that the instance merges revisions. The command therefore sends
//! its requests in short slices, and lets the instance catch up after each.

use std::time::Duration;

use etcd_syncer_base::exit::Fatal;
use etcd_syncer_net::client::Cluster;
use etcd_syncer_replica::standby::EtcdStandby;
use tokio::time::{Instant, sleep};

use super::lag_allowance::LagAllowance;
use crate::context::clusters::Clusters;

/// How long a slice may delay replication: a small part of the lag at which revisions are merged.
const SLICE_TIME: Duration = Duration::from_millis(50);
/// A slice reads the raft index before and after its requests.
const ROUND_TRIPS: u32 = 3;
const SLICE_MIN: usize = 64;
const SLICE_MAX: usize = 4_096;
/// A watch source defers its checkpoint while no key in scope changes, so a checkpoint that has
/// stood still for this long ends the wait.
const STALLED_AFTER: Duration = Duration::from_millis(200);
const POLL_EVERY: Duration = Duration::from_millis(10);

pub(crate) struct Pacer<'a> {
    replication: Option<Replication<'a>>,
    slice: usize,
}

struct Replication<'a> {
    clusters: &'a Clusters,
    primary: &'a Cluster,
    standby: EtcdStandby,
    /// The shortest time that a read of the checkpoint has taken.
    round_trip: Duration,
    allowance: LagAllowance,
}

impl<'a> Pacer<'a> {
    /// A pacer that never waits, for a standby without an exact history to protect.
    pub(crate) fn unlimited() -> Self {
        Self { replication: None, slice: usize::MAX }
    }

    pub(super) async fn beside_replication(
        clusters: &'a Clusters,
        primary: &'a Cluster,
    ) -> Result<Self, Fatal> {
        let mut standby = clusters.standby().await?;
        let checkpoint = clusters.checkpoint(&mut standby).await?;
        if !checkpoint.is_aligned() {
            return Ok(Self::unlimited());
        }
        Ok(Self {
            replication: Some(Replication {
                clusters,
                primary,
                standby,
                round_trip: SLICE_TIME,
                allowance: LagAllowance::default(),
            }),
            slice: SLICE_MIN,
        })
    }

    /// The number of requests for the next call of `run`.
    pub(super) fn slice(&self) -> usize {
        self.slice
    }

    /// Sends one slice, and then waits for the writes that it has delayed.
    pub(super) async fn run<T, E: Into<Fatal>>(
        &mut self,
        requests: impl Future<Output = Result<T, E>>,
    ) -> Result<T, Fatal> {
        let began = Instant::now();
        let result = requests.await.map_err(Into::into)?;
        let took = began.elapsed();
        if let Some(replication) = &mut self.replication {
            // The round trips to a distant standby delay the command, and not the instance.
            let limit = SLICE_TIME + ROUND_TRIPS * replication.round_trip;
            replication.catch_up().await?;
            let next = if took > limit { self.slice / 2 } else { self.slice + self.slice / 2 };
            self.slice = next.clamp(SLICE_MIN, SLICE_MAX);
        }
        Ok(result)
    }
}

impl Replication<'_> {
    async fn catch_up(&mut self) -> Result<(), Fatal> {
        let slice_ended = Instant::now();
        while let Some(lag) = self.measure_lag().await? {
            if self.allowance.admits(lag, slice_ended.elapsed()) {
                break;
            }
        }
        Ok(())
    }

    /// The time until the standby has the primary's current revision, or `None` if the checkpoint
    /// stands still.
    async fn measure_lag(&mut self) -> Result<Option<Duration>, Fatal> {
        let goal = self.primary.revision().await?;
        let began = Instant::now();
        let mut replicated = 0;
        let mut advanced_at = Instant::now();
        loop {
            let sent = Instant::now();
            let checkpoint = self.clusters.checkpoint(&mut self.standby).await?;
            self.round_trip = self.round_trip.min(sent.elapsed());
            if checkpoint.revision.0 > replicated {
                replicated = checkpoint.revision.0;
                advanced_at = Instant::now();
            }
            if replicated >= goal {
                return Ok(Some(began.elapsed()));
            }
            if advanced_at.elapsed() > STALLED_AFTER {
                return Ok(None);
            }
            sleep(POLL_EVERY).await;
        }
    }
}
