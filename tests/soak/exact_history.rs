//! Tests that the preparation of a switchover does not make the instance merge revisions, with the
//! real defaults and without ordered writes.

use std::time::Duration;

use anyhow::{Result, ensure};
use etcd_syncer_harness::{
    Cluster, PATIENCE, Pair, Syncer, Version, attach_within, clusters, seed,
};
use futures_util::future::try_join_all;
use tokio::task::JoinSet;

/// Together they write 300 times a second.
const WRITERS: usize = 3;
const WRITE_EVERY: Duration = Duration::from_millis(10);
const LEASES: usize = 5_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_switchover_under_load_merges_no_revision() -> Result<()> {
    let cluster = || Cluster::builder(Version::V3_6).with_fsync();
    let (primary, mut standby) = clusters(cluster(), cluster()).await?;
    let mut client = primary.client().await?;
    for _ in 0..LEASES / 100 {
        try_join_all((0..100).map(async |_| client.lease_client().grant(600, None).await)).await?;
    }
    client.put("first", "", None).await?;
    seed(&primary, &mut standby, &[]).await?;
    standby.use_real_margins();
    let builder = Syncer::builder(&primary, &standby)?.default_replay_limit();
    let (syncer, _) = attach_within(&primary, builder, PATIENCE).await?;
    let pair = Pair { syncer, primary, standby };
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        let mut client = client.kv_client();
        let mut pace = tokio::time::interval(WRITE_EVERY);
        writers.spawn(async move {
            while client.put(writer.to_string(), "", None).await.is_ok() {
                pace.tick().await;
            }
        });
    }
    tokio::time::sleep(Duration::from_secs(5)).await;
    ensure!(writers.try_join_next().is_none(), "a writer has failed");
    ensure!(!pair.syncer.has_logged("merging-revisions")?, "the machine is too busy");

    let report = pair.switch_ahead_of_clients(&[]).await?;
    ensure!(!pair.syncer.has_logged("merging-revisions")?, "{report:#}");
    ensure!(report["clients"] == "same", "{report:#}");
    Ok(())
}
