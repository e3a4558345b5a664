//! Continues after the first move, with locks, wrong clocks and restored sites.

use anyhow::{Result, ensure};
use etcd_client::{GetOptions, LeaseGrantOptions, PutOptions};
use serde_json::json;

use super::configured;
use crate::harness::Site::{Berlin, Paris};
use crate::harness::{Cluster, Login, NamedSites, Source, Version, clusters};

async fn protected() -> Result<NamedSites> {
    let mut sites = configured(Version::V3_6, Source::Raft).await?;
    sites.protect_paris().await?;
    Ok(sites)
}

async fn queue_for_lock(cluster: &Cluster, lease: i64) -> Result<()> {
    let options = PutOptions::new().with_lease(lease);
    cluster
        .client()
        .await?
        .put(format!("lock/{lease:x}"), "", Some(options))
        .await?;
    Ok(())
}

async fn create_revisions(cluster: &Cluster) -> Result<Vec<i64>> {
    let all = Some(GetOptions::new().with_prefix());
    let locks = cluster.client().await?.get("lock/", all).await?;
    Ok(locks
        .kvs()
        .iter()
        .map(|key| key.create_revision())
        .collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_from_after_a_failover_survive_the_failback() -> Result<()> {
    let mut sites = Box::pin(protected()).await?;
    let mut paris = sites[Paris].client().await?;
    for lease in 1..=4 {
        paris
            .lease_grant(600, Some(LeaseGrantOptions::new().with_id(lease)))
            .await?;
    }
    for lease in [4, 1] {
        queue_for_lock(&sites[Paris], lease).await?;
    }
    sites.wait_protected(Paris).await?;
    sites[Paris].stop(0).await?;
    sites.report("promote --to berlin").await?;
    sites[Berlin].client().await?.delete("lock/1", None).await?;
    for lease in [3, 2, 1] {
        queue_for_lock(&sites[Berlin], lease).await?;
    }
    let expected = create_revisions(&sites[Berlin]).await?;
    sites[Paris].spawn(0)?;
    sites.wait_role(Paris, "replaced", "frozen").await?;
    sites.report("rejoin paris").await?;
    sites.wait_protected(Berlin).await?;
    let report = sites.report("switch --to paris").await?;
    let found = create_revisions(&sites[Paris]).await?;
    ensure!(
        found == expected,
        "{found:?} instead of {expected:?}: {report}"
    );
    Ok(())
}
