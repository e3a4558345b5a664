//! A seeded random workload of etcd requests, which tests run against the primary. `op` defines the
//! operations, `generate` and `txn` generate them, and `worker` sends them.

mod generate;
mod op;
mod txn;
mod worker;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::task::JoinSet;

use super::cluster::Cluster;

pub use generate::OpStream;

/// Concurrent clients that put, delete, read, compare-and-swap, run nested transactions and use
/// leases, on a fixed set of keys.
///
/// Each client's operations depend only on the seed and the client's number. Their interleaving,
/// and therefore their results, are not deterministic.
#[derive(Clone, Debug)]
pub struct Workload {
    seed: u64,
    clients: usize,
    operations: usize,
    keys: usize,
    prefix: Vec<u8>,
    value_bytes: usize,
    lease_ttl: i64,
    pause: Duration,
}

impl Workload {
    /// By default, eight clients run 1000 operations in total on 200 keys below `work/`, with
    /// values of up to 256 bytes and a lease TTL of 600 seconds.
    pub fn new(seed: u64) -> Self {
        Self {
            seed,
            clients: 8,
            operations: 1000,
            keys: 200,
            prefix: b"work/".to_vec(),
            value_bytes: 256,
            lease_ttl: 600,
            pause: Duration::ZERO,
        }
    }

    /// The number of concurrent clients.
    #[must_use]
    pub fn clients(mut self, clients: usize) -> Self {
        self.clients = clients.max(1);
        self
    }

    /// The total number of operations across all clients.
    #[must_use]
    pub fn operations(mut self, operations: usize) -> Self {
        self.operations = operations;
        self
    }

    /// The number of distinct keys, at least 20.
    #[must_use]
    pub fn keys(mut self, keys: usize) -> Self {
        self.keys = keys.max(20);
        self
    }

    /// The prefix of all keys.
    #[must_use]
    pub fn prefix(mut self, prefix: impl Into<Vec<u8>>) -> Self {
        self.prefix = prefix.into();
        self
    }

    /// The maximum value size, not counting a short tag with the client and operation numbers.
    #[must_use]
    pub fn value_bytes(mut self, bytes: usize) -> Self {
        self.value_bytes = bytes;
        self
    }

    /// The TTL of leases, which are never renewed.
    #[must_use]
    pub fn lease_ttl(mut self, seconds: i64) -> Self {
        self.lease_ttl = seconds;
        self
    }

    /// How long each client sleeps after each operation.
    #[must_use]
    pub fn pause(mut self, pause: Duration) -> Self {
        self.pause = pause;
        self
    }

    /// The operations of one client, in order.
    pub fn stream(&self, client: usize) -> OpStream {
        OpStream::new(self, client)
    }

    /// Runs the workload on `cluster`. See [`Workload::run_on`].
    pub async fn run(&self, cluster: &Cluster) -> Result<Counters> {
        self.clone().run_on(cluster.client_endpoints()).await
    }

    /// Runs the workload on these endpoints. The future can be spawned and tolerates members being
    /// killed: an operation without a response is retried at the next endpoint, so it may be
    /// applied twice, and is abandoned after 20 seconds.
    ///
    /// # Errors
    /// If a request fails for a reason other than an expected rejection or an outage.
    pub async fn run_on(self, endpoints: Vec<String>) -> Result<Counters> {
        let mut workers = JoinSet::new();
        for client in 0..self.clients {
            let extra = usize::from(client < self.operations % self.clients);
            let operations = self.operations / self.clients + extra;
            let stream = self.stream(client).take(operations);
            workers.spawn(worker::work(endpoints.clone(), client, stream, self.pause));
        }
        let mut total = Counters::default();
        while let Some(counters) = workers.join_next().await {
            let counters = counters.context("a client of the workload panicked")?;
            total.add(&counters.context("a client of the workload failed")?);
        }
        Ok(total)
    }
}

/// The results of a workload.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Operations that succeeded.
    pub done: u64,
    /// Operations that etcd rejected for an expected reason.
    pub refused: u64,
    /// Attempts without a response, which may or may not have been applied.
    pub unknown: u64,
    /// Operations that never got a response.
    pub given_up: u64,
    /// Compare-and-swaps that succeeded.
    pub swapped: u64,
    /// Compare-and-swaps whose comparison failed, as it must with a stale revision.
    pub not_swapped: u64,
    /// Transactions whose comparisons succeeded.
    pub txn_then: u64,
    /// Transactions whose comparisons failed.
    pub txn_else: u64,
    /// Operations by kind, whatever their result.
    pub kinds: BTreeMap<&'static str, u64>,
    /// Rejected operations by error message.
    pub refusals: BTreeMap<String, u64>,
    /// The highest revision in any response header.
    pub revision: i64,
}

impl Counters {
    /// Adds the counts of another client or run.
    pub fn add(&mut self, other: &Self) {
        self.done += other.done;
        self.refused += other.refused;
        self.unknown += other.unknown;
        self.given_up += other.given_up;
        self.swapped += other.swapped;
        self.not_swapped += other.not_swapped;
        self.txn_then += other.txn_then;
        self.txn_else += other.txn_else;
        for (kind, count) in &other.kinds {
            *self.kinds.entry(kind).or_default() += count;
        }
        for (refusal, count) in &other.refusals {
            *self.refusals.entry(refusal.clone()).or_default() += count;
        }
        self.revision = self.revision.max(other.revision);
    }

    /// All operations, whatever their result.
    pub fn total(&self) -> u64 {
        self.done + self.refused + self.given_up
    }
}
