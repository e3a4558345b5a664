//! Tests that a failover recovers unreplicated entries from a running instance, a surviving member
//! or the members' data directories.

use anyhow::{Context, Result, ensure};
use etcd_client::{AlarmAction, AlarmOptions, AlarmType, Client, PutOptions};
use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_harness::{
    Cluster, PASSWORD, PATIENCE, Pair, STREAM, Version, command, eventually, on, read_keys, report,
    wait_same_keys_and_values,
};
use etcd_syncer_model::pipeline::freeze;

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

/// Returns a primary and its standby, after freezing the primary and then killing the instance.
async fn frozen(version: Version) -> Result<(Cluster, Cluster)> {
    let pair = Pair::start(Cluster::builder(version).members(3), Version::V3_7);
    let Pair { mut syncer, primary, standby } = pair.await?;
    let mut client = primary.client().await?;
    client.put("before", "", None).await?;
    wait_same_keys_and_values(&primary, &standby, PATIENCE).await?;
    freeze(&client, &standby).await?;
    let is_frozen = |status: &serde_json::Value| status["is_frozen"] == true;
    syncer.wait_status("a freeze", PATIENCE, is_frozen).await?;
    syncer.kill()?;
    Ok((primary, standby))
}

/// Returns a primary that accepted writes after the instance was killed and then lost quorum, its
/// standby, and the primary's last revision.
async fn lost(version: Version) -> Result<(Cluster, Cluster, i64)> {
    let (mut primary, standby) = frozen(version).await?;
    let urls = primary.endpoints();
    let unfreeze = ["--abort", "--primary-endpoints", &urls];
    command("switch", &standby, &unfreeze).await?.assert_success()?;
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

/// Kills two of the three members.
async fn lose_quorum(primary: &mut Cluster) -> Result<()> {
    // A follower learns the commit index only with the next heartbeat.
    eventually("all members have applied the last entry", PATIENCE, async || {
        let mut indexes = Vec::new();
        for member in 0..3 {
            let status = primary.status(member).await?;
            indexes.push((status.raft_index(), status.raft_applied_index()));
        }
        let (first, _) = indexes[0];
        ensure!(indexes.iter().all(|pair| *pair == (first, first)));
        Ok(())
    })
    .await?;
    for member in [0, 1] {
        primary.kill(member)?;
    }
    Ok(())
}

async fn assert_recovered(standby: &Cluster) -> Result<()> {
    let (_, keys) = read_keys(&standby.client().await?).await?;
    let late = keys.keys().filter(|key| key.starts_with(b"late/")).count();
    ensure!(late == KEYS, "{late} keys");
    ensure!(!keys.contains_key(&b"before"[..]), "the deletion is missing");
    let held = keys.get(&b"held"[..]).context("a key with a lease")?;
    ensure!(held.lease != 0, "{held:?}");
    Ok(())
}

/// The standby is down for longer than the lock's TTL, and the primary is lost meanwhile. The
/// instance then has the only copy of the last writes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn buffered_entries_survive_a_standby_outage_and_loss_of_the_primary() -> Result<()> {
    let pair = Pair::builder(Version::V3_6, Version::V3_6).args(["--lock-ttl=2s"]);
    let Pair { mut syncer, mut primary, mut standby } = pair.start().await?;
    let mut client = primary.client().await?;
    client.put("before", "", None).await?;
    wait_same_keys_and_values(&primary, &standby, PATIENCE).await?;
    standby.kill(0)?;
    for number in 0..KEYS {
        client.put(format!("late/{number}"), "", None).await?;
    }
    let index = primary.status(0).await?.raft_index();
    syncer
        .wait_status("all entries are received", PATIENCE, |status| {
            status["raft"]["received"].as_u64() >= Some(index)
        })
        .await?;
    syncer.wait_logged("lock-expired").await?;
    primary.kill(0)?;
    standby.restart(0).await?;
    report("promote", &standby, &["--yes"]).await?;
    let (_, keys) = read_keys(&standby.client().await?).await?;
    let late = keys.keys().filter(|key| key.starts_with(b"late/")).count();
    ensure!(late == KEYS, "{late} of {KEYS}: {}", syncer.log()?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn promote_recovers_unreplicated_writes_from_a_surviving_member() -> Result<()> {
    let (primary, standby, revision) = Box::pin(lost(Version::V3_6)).await?;
    let urls = primary.endpoints();
    // A login is a raft proposal, so the password cannot be used without quorum.
    let password = tempfile::NamedTempFile::new()?;
    std::fs::write(&password, PASSWORD)?;
    let password = password.path().to_str().context("a path")?;
    let login = ["--primary-password-file", password];
    let args = [&["--yes", "--primary-endpoints", &urls], &login[..]].concat();
    let shown = command("promote", &standby, &[&args[..], &["--dry-run"]].concat()).await?;
    let printed = &shown.stderr;
    ensure!(printed.contains("will be recovered first"), "{printed}");
    let done = report("promote", &standby, &args).await?;
    ensure!(done["revision"].as_i64() == Some(revision), "{done}");
    ensure!(done["brought_over"].as_u64() > Some(200), "{done}");
    ensure!(done["missing_at_least"] == 0, "{done}");
    assert_recovered(&standby).await
}

/// The entries after the freeze are rejected writes, and could not be recovered from a 3.4 member.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn promote_recovers_nothing_from_a_frozen_primary() -> Result<()> {
    on(&[Version::V3_4], async |version| {
        let (mut primary, standby) = frozen(version).await?;
        let mut client = primary.client().await?;
        let refused = client.put("late", "", None).await;
        ensure!(refused.is_err(), "a frozen primary accepts writes");
        lose_quorum(&mut primary).await?;
        let urls = primary.endpoints();
        let args = ["--yes", "--primary-endpoints", &urls];
        let done = report("promote", &standby, &args).await?;
        ensure!(done["brought_over"] == 0, "{done}");
        ensure!(done["missing_at_least"].is_null(), "{done}");
        Ok(())
    })
    .await
}

/// A 3.4 member does not report the raft term of its database, so `promote` needs `--data-dir`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn missing_writes_are_recovered_from_data_directories() -> Result<()> {
    let (mut primary, standby, revision) = Box::pin(lost(Version::V3_4)).await?;
    let urls = primary.endpoints();
    let args = ["--yes", "--primary-endpoints", &urls];
    let refused = command("promote", &standby, &args).await?;
    refused.assert_failure()?;
    let printed = &refused.stderr;
    ensure!(printed.contains("--data-dir"), "{printed}");
    primary.kill(2)?;
    let mut args = vec!["--yes"];
    for member in 0..3 {
        let dir = primary.data_dir(member)?.to_str().context("a path")?;
        args.extend(["--data-dir", dir]);
    }
    let done = report("promote", &standby, &args).await?;
    ensure!(done["revision"].as_i64() == Some(revision), "{done}");
    assert_recovered(&standby).await
}
