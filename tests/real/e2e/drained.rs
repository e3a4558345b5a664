//! The primary is lost, and what is left of it has entries that the standby lacks.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_client::{AlarmAction, AlarmOptions, AlarmType, Client, PutOptions};
use etcd_syncer::etcd::ids::ClusterId;
use etcd_syncer::pipeline::freeze;

use crate::harness::{
    Cluster, PASSWORD, STREAM, Version, attach, command, eventually, on, read_keys, report,
    wait_same_keys_and_values,
};

const SOON: Duration = Duration::from_secs(30);
const KEYS: usize = 200;

async fn freeze(client: &Client, standby: &Cluster) -> Result<()> {
    let member = freeze::member(ClusterId(standby.cluster_id().await?), STREAM, 1);
    for kind in [AlarmType::Nospace, AlarmType::Corrupt] {
        let mut options = AlarmOptions::new();
        options.with_member(member.0);
        let mut client = client.maintenance_client();
        let raised = client.alarm(AlarmAction::Activate, kind, Some(options));
        raised.await?;
    }
    Ok(())
}

/// A primary that was frozen when its syncer was lost.
async fn frozen(version: Version) -> Result<(Cluster, Cluster)> {
    let primary = Cluster::builder(version).members(3).no_fsync().start();
    let standby = Cluster::builder(Version::V3_7).no_fsync().start();
    let (primary, standby) = tokio::try_join!(primary, standby)?;
    let mut syncer = attach(&primary, &standby, &[]).await?;
    let mut client = primary.client().await?;
    client.put("before", "", None).await?;
    wait_same_keys_and_values(&primary, &standby, SOON).await?;
    freeze(&client, &standby).await?;
    let is_frozen = |status: &serde_json::Value| status["is_frozen"] == true;
    syncer.wait_status("a freeze", SOON, is_frozen).await?;
    syncer.kill()?;
    Ok((primary, standby))
}

/// A primary that wrote on after its syncer was lost, and of which one member is left; its last
/// revision.
async fn lost(version: Version) -> Result<(Cluster, Cluster, i64)> {
    let (mut primary, standby) = frozen(version).await?;
    let urls = primary.client_endpoints().join(",");
    let thaw = ["--abort", "--primary-endpoints", &urls];
    let thawed = command("switch", &standby, &thaw).await?;
    ensure!(thawed.status.success(), "{thawed:?}");
    let mut client = primary.client().await?;
    client.delete("before", None).await?;
    let lease = client.lease_grant(1_000, None).await?.id();
    let held = PutOptions::new().with_lease(lease);
    client.put("held", "", Some(held)).await?;
    for number in 0..KEYS {
        client.put(format!("late/{number}"), "", None).await?;
    }
    let (revision, _) = read_keys(&client).await?;
    lose_quorum(&mut primary).await?;
    Ok((primary, standby, revision))
}

/// Kills two of three members.
async fn lose_quorum(primary: &mut Cluster) -> Result<()> {
    // Each member hears how far the log is committed with the next heartbeat.
    eventually("all members know it", SOON, async || {
        let mut indexes = Vec::new();
        for member in 0..3 {
            let status = primary.status(member).await?;
            indexes.push((status.raft_index(), status.raft_applied_index()));
        }
        let (first, _) = indexes[0];
        ensure!(indexes.iter().all(|one| *one == (first, first)));
        Ok(())
    })
    .await?;
    for member in [0, 1] {
        primary.kill(member)?;
    }
    Ok(())
}

async fn has_all(standby: &Cluster) -> Result<()> {
    let (_, keys) = read_keys(&standby.client().await?).await?;
    let late = keys.keys().filter(|key| key.starts_with(b"late/")).count();
    ensure!(late == KEYS, "{late} keys");
    ensure!(!keys.contains_key(&b"before"[..]), "it was deleted");
    let held = keys.get(&b"held"[..]).context("a key with a lease")?;
    ensure!(held.lease != 0, "{held:?}");
    Ok(())
}

/// The standby is away for longer than the lock lasts, and the primary is lost meanwhile. The only
/// syncer has what was written.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_syncer_keeps_what_it_holds_while_the_standby_is_away() -> Result<()> {
    let cluster = |version| Cluster::builder(version).no_fsync().start();
    let (mut primary, mut standby) =
        tokio::try_join!(cluster(Version::V3_6), cluster(Version::V3_6))?;
    let mut syncer = attach(&primary, &standby, &["--lock-ttl=2s"]).await?;
    let mut client = primary.client().await?;
    client.put("before", "", None).await?;
    wait_same_keys_and_values(&primary, &standby, SOON).await?;
    standby.kill(0)?;
    for number in 0..KEYS {
        client.put(format!("late/{number}"), "", None).await?;
    }
    let index = primary.status(0).await?.raft_index();
    syncer
        .wait_status("all of it", SOON, |status| {
            status["raft"]["received"].as_u64() >= Some(index)
        })
        .await?;
    eventually("the lock is lost", SOON, async || {
        ensure!(syncer.log()?.contains("the lock is lost"), "it is not");
        Ok(())
    })
    .await?;
    primary.kill(0)?;
    standby.restart(0).await?;
    report("promote", &standby, &["--yes"]).await?;
    let (_, keys) = read_keys(&standby.client().await?).await?;
    let late = keys.keys().filter(|key| key.starts_with(b"late/")).count();
    ensure!(late == KEYS, "{late} of {KEYS}: {}", syncer.log()?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_is_left_gives_what_the_standby_lacks() -> Result<()> {
    let (primary, standby, revision) = Box::pin(lost(Version::V3_6)).await?;
    let urls = primary.client_endpoints().join(",");
    // No member can let us in by it any more.
    let password = tempfile::NamedTempFile::new()?;
    std::fs::write(&password, PASSWORD)?;
    let password = password.path().to_str().context("a path")?;
    let login = ["--primary-password-file", password];
    let args = [&["--yes", "--primary-endpoints", &urls], &login[..]].concat();
    let shown = command("promote", &standby, &[&args[..], &["--dry-run"]].concat()).await?;
    let said = String::from_utf8_lossy(&shown.stderr);
    ensure!(said.contains("brought over first"), "{said}");
    let done = report("promote", &standby, &args).await?;
    ensure!(done["revision"].as_i64() == Some(revision), "{done}");
    ensure!(done["brought_over"].as_u64() > Some(200), "{done}");
    ensure!(done["missing_at_least"] == 0, "{done}");
    has_all(&standby).await
}

/// What it logged since then are writes that it refused, and 3.4 would not give them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_frozen_primary_has_nothing_that_the_standby_lacks() -> Result<()> {
    on(&[Version::V3_4], async |version| {
        let (mut primary, standby) = frozen(version).await?;
        let mut client = primary.client().await?;
        let refused = client.put("late", "", None).await;
        ensure!(refused.is_err(), "a frozen primary takes writes");
        lose_quorum(&mut primary).await?;
        let urls = primary.client_endpoints().join(",");
        let args = ["--yes", "--primary-endpoints", &urls];
        let done = report("promote", &standby, &args).await?;
        ensure!(done["brought_over"] == 0, "{done}");
        ensure!(done["missing_at_least"].is_null(), "{done}");
        Ok(())
    })
    .await
}

/// No member of 3.4 tells of which term its database is.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disks_give_it_too() -> Result<()> {
    let (mut primary, standby, revision) = Box::pin(lost(Version::V3_4)).await?;
    let urls = primary.client_endpoints().join(",");
    let args = ["--yes", "--primary-endpoints", &urls];
    let refused = command("promote", &standby, &args).await?;
    let said = String::from_utf8_lossy(&refused.stderr);
    ensure!(!refused.status.success(), "{said}");
    ensure!(said.contains("--data-dir"), "{said}");
    primary.kill(2)?;
    let mut args = vec!["--yes"];
    for member in 0..3 {
        let dir = primary.data_dir(member)?.to_str().context("a path")?;
        args.extend(["--data-dir", dir]);
    }
    let done = report("promote", &standby, &args).await?;
    ensure!(done["revision"].as_i64() == Some(revision), "{done}");
    has_all(&standby).await
}
