//! Changes users while the archive records a watch, and then restores or fails over.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_client::{Client, ConnectOptions};
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_harness::{
    Archive, Cluster, Login, PATIENCE, Source, Version, clusters, eventually, on, report,
    wait_in_sync,
};
use etcd_syncer_model::pipeline::resolve::AuthState;
use etcd_syncer_model::snapshot::{self, DbFile};
use serde_json::Value;

async fn etcdctl(cluster: &Cluster, commands: &[&str]) -> Result<()> {
    for command in commands {
        cluster.etcdctl(&Vec::from_iter(command.split(' '))).await?;
    }
    Ok(())
}

async fn add_users(primary: &Cluster) -> Result<()> {
    etcdctl(primary, &["user add kept:kept", "user add rotated:old", "user add deleted:deleted"])
        .await
}

/// Creates no revision.
async fn change_users(primary: &Cluster) -> Result<()> {
    primary.client().await?.user_change_password("rotated", "new").await?;
    let commands = [
        "user delete deleted",
        "role add reader",
        "role grant-permission reader read /app/ --prefix",
        "user add added:added",
        "user grant-role added reader",
    ];
    etcdctl(primary, &commands).await
}

async fn restored_users(archive: &Archive, args: &[&str]) -> Result<AuthState> {
    archive.text(&[&["restore", "users.db", "--force"], args].concat()).await?;
    Ok(snapshot::auth(DbFile::open(&archive.path("users.db"))?)?)
}

/// Waits until the latest state has the users, roles and hashes of the primary's own snapshot.
async fn wait_for_users(archive: &Archive, primary: &Cluster) -> Result<AuthState> {
    let file = archive.path("primary.db");
    primary.save(0, &file).await?;
    let expected = snapshot::auth(DbFile::open(&file)?)?;
    eventually("the archive has the users", PATIENCE, async || {
        let found = restored_users(archive, &[]).await?;
        ensure!(found == expected, "{found:?} instead of {expected:?}");
        Ok(())
    })
    .await?;
    Ok(expected)
}

async fn may_log_in(cluster: &Cluster, user: &str, password: &str) -> Result<bool> {
    let tls = cluster.security().context("no TLS")?.access(true)?.tls;
    let options = ConnectOptions::new().with_tls(tls).with_user(user, password);
    match Box::pin(Client::connect(cluster.client_endpoints(), Some(options))).await {
        Ok(_) => Ok(true),
        Err(error) if error.to_string().contains("authentication failed") => Ok(false),
        Err(error) => Err(error.into()),
    }
}

fn has_step(report: &Value, id: &str) -> bool {
    let mut steps = report["steps"].as_array().into_iter().flatten();
    steps.any(|step| step["id"] == id)
}

async fn restores_users(version: Version) -> Result<()> {
    let primary = Cluster::builder(version).start().await?;
    primary.client().await?.put("key", "", None).await?;
    add_users(&primary).await?;
    let archive = Archive::in_directory()?;
    let mut syncer = archive.watch(&primary, None).await?;
    let earlier = wait_for_users(&archive, &primary).await?;
    let until = format!("--until-time={}", Timestamp::now());
    change_users(&primary).await?;
    wait_for_users(&archive, &primary).await?;
    ensure!(restored_users(&archive, &[&until]).await? == earlier);

    // A watch that resumes has no new base.
    syncer.kill()?;
    primary.client().await?.user_change_password("kept", "later").await?;
    syncer.respawn()?;
    wait_for_users(&archive, &primary).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_has_the_users_of_its_time() -> Result<()> {
    on(&[Version::V3_4, Version::V3_7], restores_users).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unchanged_users_cost_an_idle_primary_no_entry_and_no_snapshot() -> Result<()> {
    let primary = Cluster::builder(Version::V3_6).start().await?;
    add_users(&primary).await?;
    let archive = Archive::in_directory()?;
    let _syncer = archive.watch(&primary, None).await?;
    eventually("two polls add no entry", PATIENCE, async || {
        let before = primary.status(0).await?.raft_index();
        tokio::time::sleep(Duration::from_secs(11)).await;
        ensure!(primary.status(0).await?.raft_index() == before);
        Ok(())
    })
    .await?;
    let snapshots = primary.metric(0, "etcd_disk_backend_snapshot_duration_seconds_count").await?;
    ensure!(snapshots == 1.0, "{snapshots}");
    Ok(())
}

struct Failover {
    standby: Cluster,
    report: Value,
}

/// While the standby is down, the users change and auth is enabled. Only a watch records that.
async fn fail_over(version: Version, source: Source, args: &[&str]) -> Result<Failover> {
    let secured = |login| Cluster::builder(version).secured(login);
    let (mut primary, mut standby) =
        clusters(secured(Login::ProductionPrimary), secured(Login::ProductionStandby)).await?;
    etcdctl(&primary, &["auth disable", "put key value"]).await?;
    let archive = Archive::in_directory()?;
    let mut syncer = match source {
        Source::Raft => archive.attach(&primary, Some(&standby), &[]).await?,
        Source::Watch => archive.watch(&primary, Some(&standby)).await?,
    };
    add_users(&primary).await?;
    // This write moves the checkpoint past the users, whose passwords the archive does not have.
    primary.client().await?.put("key", "after the users", None).await?;
    wait_in_sync(&mut syncer, &primary).await?;
    eventually("the users are replicated", PATIENCE, async || {
        etcdctl(&standby, &["user get deleted"]).await
    })
    .await?;
    standby.kill(0)?;
    if source == Source::Raft {
        // More entries than the leader sends without an acknowledgement.
        let mut client = primary.client().await?;
        for _ in 0..600 {
            client.put("counter", "", None).await?;
        }
    }
    archive.wait_for(&primary).await?;
    change_users(&primary).await?;
    etcdctl(&primary, &["auth enable"]).await?;
    wait_for_users(&archive, &primary).await?;
    syncer.kill()?;
    primary.kill(0)?;
    standby.restart(0).await?;
    let url = format!("--archive={}", archive.url);
    let report = report("promote", &standby, &[&["--yes", &url], args].concat()).await?;
    Ok(Failover { standby, report })
}

async fn recovers_users(source: Source) -> Result<()> {
    let Failover { standby, report } = Box::pin(fail_over(Version::V3_6, source, &[])).await?;
    ensure!(has_step(&report, "users-recovered-from-archive"), "{report}");
    standby.require_auth().await?;
    for (user, password) in [("kept", "kept"), ("rotated", "new"), ("added", "added")] {
        ensure!(may_log_in(&standby, user, password).await?, "{user}: {report}");
    }
    for (user, password) in [("rotated", "old"), ("deleted", "deleted")] {
        ensure!(!may_log_in(&standby, user, password).await?, "{user}: {report}");
    }
    ensure!(standby.etcdctl(&["role", "get", "reader"]).await?.contains("/app/"));
    ensure!(standby.etcdctl(&["user", "get", "added"]).await?.contains("reader"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_recovers_users_after_the_log_and_the_watch() -> Result<()> {
    recovers_users(Source::Raft).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_recovers_users_although_no_key_has_changed() -> Result<()> {
    recovers_users(Source::Watch).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_that_accepts_no_hashes_keeps_its_passwords() -> Result<()> {
    let Failover { standby, report } =
        Box::pin(fail_over(Version::V3_4, Source::Raft, &[])).await?;
    ensure!(may_log_in(&standby, "kept", "kept").await?, "{report}");
    ensure!(!may_log_in(&standby, "deleted", "deleted").await?, "{report}");
    ensure!(has_step(&report, "archived-users-unknown"), "{report}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_that_are_not_recovered_are_reported() -> Result<()> {
    let failover = fail_over(Version::V3_6, Source::Watch, &["--accept-loss"]);
    let Failover { standby, report } = Box::pin(failover).await?;
    ensure!(has_step(&report, "archived-users-missing"), "{report}");
    etcdctl(&standby, &["user get deleted"]).await
}
