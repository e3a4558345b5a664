//! Grants and ends leases while the archive records a watch, and then restores or fails over.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use etcd_client::{Client, DeleteOptions, LeaseGrantOptions, PutOptions};
use etcd_syncer_harness::{
    Archive, Cluster, PATIENCE, Source, Version, eventually, on, read_keys, read_leases,
};
use etcd_syncer_model::snapshot::{self, DbFile};

use super::failover::Scene;

/// The IDs that these tests choose are lower.
const IDS_END: i64 = 100;

async fn grant(client: &mut Client, id: i64, ttl: i64, keys: &[&str]) -> Result<()> {
    client.lease_grant(ttl, Some(LeaseGrantOptions::new().with_id(id))).await?;
    for key in keys {
        client.put(*key, "", Some(PutOptions::new().with_lease(id))).await?;
    }
    Ok(())
}

async fn ttls_in(cluster: &Cluster) -> Result<BTreeMap<i64, i64>> {
    let leases = read_leases(&cluster.client().await?).await?.into_iter();
    Ok(leases.map(|(id, lease)| (id, lease.granted_ttl)).collect())
}

async fn wait_for_leases(archive: &Archive, primary: &Cluster) -> Result<()> {
    archive.wait_for(primary).await?;
    let expected = ttls_in(primary).await?;
    eventually("the archive has the leases", PATIENCE, async || {
        archive.text(&["restore", "leases.db", "--force"]).await?;
        let leases = snapshot::read(DbFile::open(&archive.path("leases.db"))?)?.leases;
        let found = BTreeMap::from_iter(leases.iter().map(|lease| (lease.id.0, lease.ttl)));
        ensure!(found == expected, "{found:?} instead of {expected:?}");
        Ok(())
    })
    .await
}

async fn change_leases(archive: &Archive, primary: &Cluster) -> Result<()> {
    let client = &mut primary.client().await?;
    grant(client, 1, 601, &["revoked"]).await?;
    grant(client, 2, 602, &["unlocked"]).await?;
    grant(client, 3, 603, &["reused"]).await?;
    grant(client, 4, 604, &["unlocked and then revoked"]).await?;
    client.delete("unlocked and then revoked", None).await?;
    wait_for_leases(archive, primary).await?;
    client.lease_revoke(1).await?;
    client.delete("unlocked", None).await?;
    client.lease_revoke(3).await?;
    grant(client, 3, 3600, &["reused"]).await?;
    for id in 10..30 {
        grant(client, id, 600, &["job"]).await?;
        client.lease_revoke(id).await?;
    }
    wait_for_leases(archive, primary).await?;
    // Neither creates a revision.
    client.lease_revoke(4).await?;
    grant(client, 5, 605, &[]).await?;
    wait_for_leases(archive, primary).await
}

async fn restores_and_undoes(version: Version) -> Result<()> {
    let primary = Cluster::builder(version).start().await?;
    let client = &mut primary.client().await?;
    grant(client, 50, 600, &["service/1", "service/2"]).await?;
    grant(client, 51, 600, &["service/ended"]).await?;
    let archive = Archive::in_directory()?;
    let _syncer = archive.watch(&primary, None).await?;
    client.lease_revoke(51).await?;
    client.delete("service/", Some(DeleteOptions::new().with_prefix())).await?;
    Box::pin(change_leases(&archive, &primary)).await?;
    let endpoints = format!("--primary-endpoints={}", primary.endpoints());
    archive
        .text(&[
            "undo",
            "--prefix=service/",
            "--deletions=5-6",
            // After a watch, a registration cannot be told from a released lock.
            "--overwrite",
            "--yes",
            &endpoints,
        ])
        .await?;
    let (_, keys) = read_keys(client).await?;
    let services = keys.keys().filter(|key| key.starts_with(b"service/"));
    ensure!(services.eq([b"service/1", b"service/2"]), "{keys:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_ends_in_the_archive_only_if_it_has_ended() -> Result<()> {
    on(&[Version::V3_4, Version::V3_7], restores_and_undoes).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_grants_exactly_the_leases_that_the_primary_had() -> Result<()> {
    let mut scene = Box::pin(Scene::after_outage(Source::Watch, 1)).await?;
    Box::pin(change_leases(&scene.archive, &scene.primary)).await?;
    let report = scene.promote(&[]).await?;
    let found = ttls_in(&scene.standby).await?;
    let found = Vec::from_iter(found.range(1..IDS_END).map(|(id, ttl)| (*id, *ttl)));
    ensure!(found == [(2, 602), (3, 3600), (5, 605)], "{found:?}: {report}");
    Ok(())
}
