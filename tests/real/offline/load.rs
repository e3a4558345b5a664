//! A write load for tests that kill members: clients put keys until the test stops them, and record
//! the acknowledged puts.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use anyhow::{Context, Result, ensure};
use etcd_client::Client;
use etcd_syncer_harness::{Cluster, PATIENCE, eventually};
use tokio::task::JoinSet;

/// The acknowledged keys, each with the revision of its put.
pub(super) type Acknowledged = Vec<(Vec<u8>, i64)>;

const CLIENTS: usize = 4;
const PUTS_BEFORE_KILL: usize = 300;

#[derive(Default)]
struct Progress {
    acknowledged: AtomicUsize,
    is_stopped: AtomicBool,
}

/// Kills all members while clients are writing, and returns the acknowledged puts.
pub(super) async fn kill_under_load(cluster: &mut Cluster) -> Result<Acknowledged> {
    let client = cluster.client().await?;
    let progress = Arc::new(Progress::default());
    let mut clients = JoinSet::new();
    for number in 0..CLIENTS {
        clients.spawn(put_until_stopped(client.clone(), number, Arc::clone(&progress)));
    }
    eventually("the load is under way", PATIENCE, async || {
        let count = progress.acknowledged.load(Ordering::Relaxed);
        ensure!(count >= PUTS_BEFORE_KILL, "{count} puts");
        Ok(())
    })
    .await?;
    for member in cluster.current_members() {
        cluster.kill(member)?;
    }
    progress.is_stopped.store(true, Ordering::Relaxed);
    let mut all = Vec::new();
    while let Some(acknowledged) = clients.join_next().await {
        all.extend(acknowledged.context("a client panicked")?);
    }
    Ok(all)
}

async fn put_until_stopped(client: Client, number: usize, progress: Arc<Progress>) -> Acknowledged {
    let mut kv = client.kv_client();
    let mut acknowledged = Vec::new();
    for count in (0_u64..).take_while(|_| !progress.is_stopped.load(Ordering::Relaxed)) {
        let key = format!("load/{number}/{count}");
        let Ok(response) = kv.put(key.clone(), vec![b'v'; 700], None).await else {
            continue;
        };
        let revision = response.header().map_or(0, etcd_client::ResponseHeader::revision);
        acknowledged.push((key.into_bytes(), revision));
        progress.acknowledged.fetch_add(1, Ordering::Relaxed);
    }
    acknowledged
}
