//! Tests upgrades from an earlier release of etcd-syncer under load: with both releases running at
//! once, and to a file with `sites`. These tests need the old binary, so they run only on request:
//!
//! ```sh
//! ETCD_SYNCER_TEST_OLD_BINARY=/path/to/etcd-syncer \
//!   cargo test --release --test soak released:: -- --ignored --test-threads=1 --nocapture
//! ```

mod mixed_releases;
mod named_sites;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_client::{Client, Txn, TxnOp};
use etcd_syncer_harness::{Cluster, Syncer, SyncerBuilder, Version, clusters, eventually};
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

const SOON: Duration = Duration::from_secs(300);
const WRITERS: u32 = 10;
const WRITES_PER_SECOND: u32 = 500;

/// Starts a primary and a standby. The standby uses fsync, which is most of the cost of a revoke.
async fn start_clusters() -> Result<(Cluster, Cluster)> {
    clusters(Version::V3_6, Cluster::builder(Version::V3_6).with_fsync()).await
}

pub(crate) fn old_binary() -> Result<String> {
    const VARIABLE: &str = "ETCD_SYNCER_TEST_OLD_BINARY";
    std::env::var(VARIABLE).context(VARIABLE)
}

fn old_syncer(primary: &Cluster, standby: &Cluster) -> Result<SyncerBuilder> {
    Ok(Syncer::builder(primary, standby)?.program(old_binary()?))
}

/// Writes a marker to the primary, and waits until it reaches the standby.
async fn catch_up(primary: &Cluster, standby: &Cluster) -> Result<()> {
    let key = format!("marker/{}", fastrand::u64(..));
    primary.client().await?.put(key.as_str(), "", None).await?;
    let mut client = standby.client().await?;
    eventually("the standby has caught up", SOON, async || {
        ensure!(client.get(key.as_str(), None).await?.count() == 1, "no {key}");
        Ok(())
    })
    .await
}

/// A steady load. Each write creates a key that is never overwritten, so no later write can hide
/// its loss.
struct Writers {
    tasks: JoinSet<Result<u64>>,
    stop: CancellationToken,
}

impl Writers {
    async fn start(primary: &Cluster) -> Result<Self> {
        let mut tasks = JoinSet::new();
        let stop = CancellationToken::new();
        let client = primary.client().await?;
        for writer in 0..WRITERS {
            tasks.spawn(write(client.clone(), writer, stop.clone()));
        }
        Ok(Self { tasks, stop })
    }

    /// Returns the number of writes.
    async fn stop(self) -> Result<u64> {
        self.stop.cancel();
        self.tasks.join_all().await.into_iter().sum()
    }
}

async fn write(mut client: Client, writer: u32, stop: CancellationToken) -> Result<u64> {
    let mut ticks = tokio::time::interval(Duration::from_secs(1) * WRITERS / WRITES_PER_SECOND);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut count = 0;
    while stop.run_until_cancelled(ticks.tick()).await.is_some() {
        let stored = stored_key(fastrand::u32(..10_000));
        let change = match count % 5 {
            0 => TxnOp::delete(stored, None),
            _ => TxnOp::put(stored, count.to_string(), None),
        };
        let new = TxnOp::put(format!("written/{writer}/{count}"), "", None);
        client.txn(Txn::new().and_then([new, change])).await?;
        count += 1;
    }
    Ok(count)
}

fn stored_key(number: u32) -> String {
    format!("stored/{number:06}")
}
