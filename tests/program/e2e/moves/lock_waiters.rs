//! Tests that no move gives a lock that queues by mod revision a second holder unasked.

use anyhow::{Result, ensure};
use etcd_client::PutOptions;
use etcd_syncer_harness::Site::{Berlin, Paris};
use etcd_syncer_harness::program::assert_contains_all;
use etcd_syncer_harness::{NamedSites, Source, Version, clusters};

const REFUSAL: &str = "lock-has-waiters";
/// The lock of a shard in Vitess.
const SHARD_LOCK: &str = "/vitess/shards/0/locks/";

/// The sites have a registry with decimal names, and two readers of a lock, none of which waits.
async fn protected() -> Result<NamedSites> {
    let both = clusters(Version::V3_6, Version::V3_6).await?;
    let mut sites = NamedSites::configure(both, Source::Raft, "")?;
    sites.protect_paris().await?;
    for reader in 0..2 {
        join(&sites, |lease| format!("user.rpc/{lease}")).await?;
        join(&sites, |_| format!("/jobs/read/179915700000000000{reader}")).await?;
    }
    join(&sites, |lease| format!("{SHARD_LOCK}{lease}")).await?;
    Ok(sites)
}

/// Puts a key with a new lease, and returns the lease once the standby has the key.
async fn join(sites: &NamedSites, key: impl Fn(i64) -> String) -> Result<i64> {
    let mut paris = sites[Paris].client().await?;
    let lease = paris.lease_grant(600, None).await?.id();
    paris.put(key(lease), "", Some(PutOptions::new().with_lease(lease))).await?;
    sites.wait_protected(Paris).await?;
    Ok(lease)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_switchover_refuses_until_the_waiter_has_left() -> Result<()> {
    let sites = protected().await?;
    let waiter = join(&sites, |lease| format!("{SHARD_LOCK}{lease}")).await?;
    let refusal = sites.refusal("switch --to berlin --yes", REFUSAL).await?;
    assert_contains_all(&refusal, &[SHARD_LOCK])?;
    ensure!(!refusal.contains("user.rpc") && !refusal.contains("/jobs/"), "{refusal}");
    sites.put(Paris, "still writable").await?;

    sites[Paris].client().await?.lease_revoke(waiter).await?;
    sites.report("switch --to berlin").await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiter_that_arrives_before_the_freeze_rolls_the_switchover_back() -> Result<()> {
    let sites = protected().await?;
    let mut paris = sites[Paris].client().await?;
    let lease = paris.lease_grant(600, None).await?.id();
    let switching =
        sites.run_until_step("switch --to berlin --yes", "leases-granted-early").await?;
    paris
        .put(format!("{SHARD_LOCK}{lease}"), "", Some(PutOptions::new().with_lease(lease)))
        .await?;
    switching.finish().await?.assert_error(1, REFUSAL)?;
    sites.put(Paris, "still writable").await?;

    sites.wait_protected(Paris).await?;
    sites.report("switch --to berlin --clients-stopped").await?;
    ensure!(sites.has(Berlin, "still writable").await?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_names_the_lock_and_refuses_until_the_clients_are_stopped() -> Result<()> {
    let mut sites = protected().await?;
    // The lost writes may have added a waiter to any lock that is held.
    sites[Paris].kill_all()?;
    let refusal = sites.refusal("promote --to berlin --yes", REFUSAL).await?;
    assert_contains_all(&refusal, &["/jobs/", SHARD_LOCK, "--clients-stopped"])?;
    ensure!(!refusal.contains("user.rpc"), "{refusal}");
    // Neither the dry run nor the prompt accepts more than `--yes` does.
    sites.refusal("promote --to berlin --dry-run", REFUSAL).await?;
    sites.refusal("promote --to berlin", REFUSAL).await?;
    sites.report("promote --to berlin --clients-stopped").await.map(drop)
}
