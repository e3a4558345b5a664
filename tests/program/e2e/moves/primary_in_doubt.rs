//! Tests that `promote` and the guard take neither silence nor an error for proof that the old
//! primary cannot write.

use std::time::Duration;

use anyhow::{Result, ensure};
use etcd_client::PutOptions;
use etcd_syncer_harness::{
    Cluster, Link, Login, PATIENCE, Pair, Version, as_strs, command, error_id, eventually,
    run_until_step,
};
use serde_json::Value;
use tokio_util::task::AbortOnDropHandle;

use super::old_primary::{rejoin, wait_guard, wait_unverifiable};
use super::split_brain::accept_writes;

/// Puts the key `lock` with a lease, and renews it until the handle is dropped or the lease ends.
pub(crate) async fn hold_lock(
    cluster: &Cluster,
    ttl: i64,
) -> Result<AbortOnDropHandle<Result<()>>> {
    let mut client = cluster.client().await?;
    let lease = client.lease_grant(ttl, None).await?.id();
    client.put("lock", "", Some(PutOptions::new().with_lease(lease))).await?;
    let (mut keeper, mut responses) = client.lease_keep_alive(lease).await?;
    Ok(AbortOnDropHandle::new(tokio::spawn(async move {
        loop {
            tokio::time::sleep(Duration::from_secs(2)).await;
            keeper.keep_alive().await?;
            if responses.message().await?.is_some_and(|response| response.ttl() <= 0) {
                return Ok(());
            }
        }
    })))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_that_returns_during_a_failover_keeps_the_standby_closed() -> Result<()> {
    let mut pair = Pair::start(Version::V3_6, Version::V3_6).await?;
    pair.wait_same().await?;
    pair.primary.kill(0)?;
    let args = pair.move_args(&[])?;
    let promoting =
        run_until_step("promote", &pair.standby, &as_strs(&args), "revision-padded").await?;
    pair.primary.restart(0).await?;
    let output = promoting.finish().await?;
    let printed = &output.stderr;
    ensure!(!output.is_success() && error_id(printed) == Some("primary-unfrozen"), "{printed}");
    ensure!(accept_writes(&pair).await? == [true, false], "{printed}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_half_of_the_members_prove_the_loss_of_the_quorum() -> Result<()> {
    let is_checked = async |members| {
        let primary = Cluster::builder(Version::V3_6).members(members);
        let mut pair = Pair::start(primary, Version::V3_6).await?;
        for lost in 1..members {
            pair.primary.kill(lost)?;
        }
        let output = pair.try_move("promote", &["--dry-run", "--json"]).await?;
        output.assert_success()?;
        let forecast = output.json()?;
        let warns = output.stderr.contains("split brain");
        ensure!(forecast["is_primary_checked"] == !warns, "{forecast}");
        Ok(!warns)
    };
    ensure!(Box::pin(is_checked(2)).await?);
    ensure!(!Box::pin(is_checked(3)).await?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_that_cannot_be_checked_is_not_absent() -> Result<()> {
    let mut pair = Pair::start(Version::V3_6, Version::V3_6).await?;
    pair.wait_same().await?;
    pair.syncer.kill()?;
    let https =
        format!("--primary-endpoints={}", pair.primary.endpoints().replace("http", "https"));
    let wrong_scheme = [&https, "--primary-insecure-skip-tls-verify"];
    let wrong_port = format!("--primary-endpoints={}", pair.primary.peer_urls()[0]);
    for wrong in [&wrong_scheme[..], &[&wrong_port]] {
        let refused = command("promote", &pair.standby, &[wrong, &["--yes"]].concat()).await?;
        let printed = refused.stderr;
        ensure!(error_id(&printed) == Some("primary-certificate-error"), "{printed}");
        ensure!(accept_writes(&pair).await? == [true, false], "{printed}");
    }
    pair.try_move("promote", &["--force", "--fence-primary=false"]).await?.assert_code(1)?;
    ensure!(accept_writes(&pair).await? == [true, true]);
    pair.syncer.respawn_with(wrong_scheme)?;
    wait_unverifiable(&mut pair).await?;
    pair.primary.kill(0)?;
    wait_guard(&mut pair, "unreachable", 0).await.map(drop)
}

/// The guard has a token from before the restore, with a raft index that the cluster no longer has.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_primary_that_is_restored_with_another_id_is_frozen() -> Result<()> {
    let secured = || Cluster::builder(Version::V3_6).secured(Login::Passwords);
    let pair = Pair::builder(secured(), secured()).key("a", "1");
    let mut pair = Box::pin(pair.with_primary_endpoints().start()).await?;
    pair.wait_in_sync().await?;
    let directory = tempfile::tempdir()?;
    let backup = directory.path().join("backup.db");
    pair.primary.etcdctl(&["snapshot", "save", &backup.to_string_lossy()]).await?;
    let id = pair.primary.cluster_id().await?;
    pair.primary.kill(0)?;
    pair.run_move("promote", &["--fence-primary"]).await?;
    pair.syncer.pause()?;
    pair.primary.restart(0).await?;
    pair.primary.restore_with(&backup, &["--initial-cluster-token=restored"]).await?;
    ensure!(pair.primary.cluster_id().await? != id);
    pair.syncer.resume()?;
    wait_guard(&mut pair, "frozen", 1).await?;
    ensure!(accept_writes(&pair).await? == [false, true]);
    rejoin(&pair).await?;
    wait_guard(&mut pair, "released", 1).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_guard_protects_a_lock_through_an_outage_of_the_old_primary() -> Result<()> {
    const TTL: u32 = 12;
    let mut pair = Pair::start(Version::V3_6, Version::V3_6).await?;
    let link = Link::to(&pair.primary.endpoints()).await?;
    pair.syncer.respawn_with([format!("--primary-endpoints={}", link.url)])?;
    let _holder = hold_lock(&pair.primary, TTL.into()).await?;
    pair.wait_in_sync().await?;
    pair.switch_ahead_of_clients(&[]).await?;
    let is_listed = |status: &Value| status["promotion"]["leases_left_behind"] == 1;
    pair.syncer.wait_status("a lease", PATIENCE, is_listed).await?;

    drop(link);
    tokio::time::sleep(Duration::from_secs(u64::from(TTL) + 1)).await;
    ensure!(is_listed(&pair.syncer.status().await?));
    ensure!(pair.standby.client().await?.get("lock", None).await?.count() == 1);
    // The lock of a client that was stopped with the old primary must not last forever.
    let warning = pair.syncer.wait_logged("lease-expired-in-outage").await?;
    ensure!(warning.contains("keys=\"lock\""), "{warning}");
    eventually("the lock expires", PATIENCE, async || {
        ensure!(pair.standby.client().await?.get("lock", None).await?.count() == 0);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_with_unrecognised_data_is_reported_and_not_changed() -> Result<()> {
    for token in [&[][..], &["--initial-cluster-token=rebuilt"]] {
        let pair = Pair::builder(Version::V3_6, Version::V3_6).key("older", "");
        let mut pair = Box::pin(pair.with_primary_endpoints().start()).await?;
        let directory = tempfile::tempdir()?;
        let backup = directory.path().join("backup.db");
        pair.primary.etcdctl(&["snapshot", "save", &backup.to_string_lossy()]).await?;
        pair.wait_same().await?;
        pair.syncer.kill()?;
        pair.primary.restore_with(&backup, token).await?;
        pair.try_move("promote", &[]).await?.assert_failure()?;
        // Only a cluster with the primary's ID shows a split brain.
        let forced = pair.try_move("promote", &["--force", "--fence-primary=false"]).await?;
        forced.assert_code(token.is_empty().into())?;
        let repeated = pair.run_move("promote", &["--force", "--fence-primary"]).await?;
        ensure!(repeated["steps"].to_string().contains("primary-not-frozen"), "{repeated}");
        pair.syncer.respawn()?;
        wait_unverifiable(&mut pair).await?;
        ensure!(accept_writes(&pair).await? == [true, true]);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_guard_covers_unlisted_members_and_reports_its_interruption() -> Result<()> {
    let primary = Cluster::builder(Version::V3_6).members(3);
    let mut pair = Pair::start(primary, Version::V3_6).await?;
    let first = format!("--primary-endpoints={}", pair.primary.client_endpoints()[0]);
    pair.syncer.respawn_with([&first])?;
    pair.wait_same().await?;
    eventually("the members are recorded", PATIENCE, async || {
        let known = std::fs::read_to_string(pair.syncer.data_dir().join("primary-members.json"))?;
        ensure!(pair.primary.client_endpoints().iter().all(|url| known.contains(url)));
        Ok(())
    })
    .await?;
    pair.syncer.kill()?;
    pair.primary.kill_all()?;
    pair.run_move("promote", &["--fence-primary"]).await?;
    pair.syncer.respawn_with([&first])?;
    pair.primary.spawn(1)?;
    pair.primary.spawn(2)?;
    wait_guard(&mut pair, "frozen", 1).await?;
    ensure!(pair.primary.client_of(1).await?.put("late", "", None).await.is_err());

    ensure!(pair.syncer.metric("etcd_syncer_guard_interrupted").await? == 0.0);
    pair.standby.kill(0)?;
    eventually("the interruption is exported", PATIENCE, async || {
        ensure!(pair.syncer.metric("etcd_syncer_guard_interrupted").await? == 1.0);
        Ok(())
    })
    .await
}
