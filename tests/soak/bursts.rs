//! Checks that the standby keeps the primary's revisions through a write burst, with ordered writes
//! and the default replay limit.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use etcd_syncer_harness::{
    Cluster, META_PREFIX, Syncer, Version, attach_within, clusters, read_keys, seed,
};
use futures_util::future::try_join_all;
use serde_json::Value;

const WITHIN: Duration = Duration::from_secs(300);

async fn wait_for_revision(syncer: &mut Syncer, revision: i64) -> Result<Value> {
    let is_reached = |status: &Value| status["revision"]["primary"] == revision;
    syncer.wait_status("the last revision", WITHIN, is_reached).await
}

/// 64 clients put and delete 200 keys for 10 s. Each cluster has three members.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revisions_are_preserved_through_a_burst() -> Result<()> {
    let cluster = || Cluster::builder(Version::V3_6).members(3).with_fsync();
    let (primary, mut standby) = clusters(cluster(), cluster()).await?;
    let client = primary.client().await?;
    client.kv_client().put("first", "", None).await?;
    seed(&primary, &mut standby, &[]).await?;
    let builder = Syncer::builder(&primary, &standby)?.default_replay_limit();
    let builder = builder.args(standby.ordered_args()?);
    let (mut syncer, _) = Box::pin(attach_within(&primary, builder, WITHIN)).await?;
    let started = Instant::now();
    let work = async |_| {
        let mut kv = client.kv_client();
        while started.elapsed() < Duration::from_secs(10) {
            let key = format!("k/{}", fastrand::u8(..200));
            match fastrand::u8(..5) {
                0 => drop(kv.delete(key, None).await?),
                _ => drop(kv.put(key, fastrand::u64(..).to_string(), None).await?),
            }
        }
        anyhow::Ok(())
    };
    try_join_all((0..64).map(work)).await?;
    let (last, expected) = read_keys(&client).await?;
    let status = wait_for_revision(&mut syncer, last).await?;
    println!("{last} revisions, all replicated {:.1?} after the first write", started.elapsed());
    let (_, mut found) = read_keys(&standby.client().await?).await?;
    found.retain(|key, _| !key.starts_with(META_PREFIX));
    ensure!(found == expected, "{status}");
    Ok(())
}
