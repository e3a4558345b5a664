//! Archives random histories with alarms and auth. Each time that the status reports must restore,
//! and the last one must have the keys of the primary's database.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_harness::{
    Archive, Cluster, NEW_KEY, OLD_KEY, PATIENCE, Syncer, Version, eventually, flush_archive, on,
};
use serde_json::Value;

use super::client_history::Plan;
use super::clients::Shared;
use super::injected_log;
use super::member_contents::MemberContents;
use super::requests::{give_role, user_add};
use super::secret_leaks::{SYNCER_PASSWORD, SYNCER_USER};
use super::seeds::Budget;

const ROUNDS: usize = 3;
const REQUESTS_PER_ROUND: usize = 100;

/// Restores the reported time, if it is new.
async fn restore_reported(
    archive: &Archive,
    syncer: &Syncer,
    seen: &mut BTreeSet<Timestamp>,
) -> Result<Value> {
    let status = syncer.status().await?["archive"].clone();
    if let Some(seconds) = status["restorable_until"].as_f64() {
        let time = Timestamp(Duration::from_secs_f64(seconds + 0.0005).as_millis() as u64);
        if seen.insert(time) {
            let until = format!("--until-time={time}");
            let report = archive.json(&["restore", "--force", "restored.db", &until]).await?;
            ensure!(report["users_until"].is_null(), "{report}");
        }
    }
    Ok(status)
}

async fn archive_history(version: Version, seed: u64) -> Result<()> {
    let mut plan = Plan::new(version, seed, REQUESTS_PER_ROUND);
    plan.style.alarms = true;
    // Otherwise the members differ from each other, and no state is the right one.
    plan.style.top_ranges = false;
    plan.style.reputs = false;
    let archive = Archive::in_directory()?;
    let mut primary = plan.start(&archive.path("")).await?;
    let builder =
        archive.instance(&primary, None)?.env("ETCD_SYNCER_PRIMARY_PASSWORD", SYNCER_PASSWORD);
    primary.add_learner(&builder.peer_url()).await?;
    let shared = Shared::new(primary.client_endpoints())?;
    shared
        .set_up(&[user_add(SYNCER_USER, SYNCER_PASSWORD), give_role(SYNCER_USER, "root")])
        .await?;
    let mut syncer = builder.args(["--primary-user", SYNCER_USER]).spawn()?;
    flush_archive(&mut syncer, &primary).await?;
    shared.set_up(&injected_log::prelude()).await?;
    let mut seen = BTreeSet::new();
    for round in 0..ROUNDS {
        plan.work(&mut primary, &shared, round, &mut vec![false; plan.members]).await?;
        let written = Timestamp::now();
        let deadline = tokio::time::Instant::now() + PATIENCE;
        while seen.last() <= Some(&written) {
            // Its entry also makes the next segment due.
            shared.clear_alarms(0).await?;
            tokio::time::sleep(Duration::from_secs(1)).await;
            let status = restore_reported(&archive, &syncer, &mut seen).await?;
            ensure!(tokio::time::Instant::now() < deadline, "{status}\n{}", syncer.log()?);
        }
    }
    let stops = syncer.events("archive-unrestorable")?.len();
    println!("etcd {version}, seed {seed}: {} times restored, {stops} undecidable", seen.len());
    compare_with_member(&archive, &mut primary).await
}

async fn compare_with_member(archive: &Archive, primary: &mut Cluster) -> Result<()> {
    primary.stop(0).await?;
    let expected = MemberContents::of_database(primary.data_dir(0)?)?;
    let until = format!("--until-revision={}", expected.revision);
    let restoring = async || archive.text(&["restore", "--force", "restored.db", &until]).await;
    eventually("the last revision is archived", PATIENCE, restoring).await?;
    let restored = MemberContents::of_file(&archive.path("restored.db"))?;
    ensure!(restored.keys == expected.keys, "{:?}\n{:?}", restored.keys, expected.keys);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_reported_time_of_a_random_history_restores() -> Result<()> {
    on(&[Version::V3_5], async |version| {
        for seed in Budget::new(1) {
            Box::pin(archive_history(version, seed))
                .await
                .with_context(|| format!("seed {seed}"))?;
        }
        Ok(())
    })
    .await
}

/// After a base with an alarm, the log does not show whether etcd 3.5 accepts a put.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_undecidable_put_is_followed_by_a_base() -> Result<()> {
    let primary = Cluster::builder(Version::V3_5).extra_args(["--quota-backend-bytes=1000000"]);
    let primary = primary.start().await?;
    let mut client = primary.client().await?;
    ensure!(client.put("large", vec![0; 1_100_000], None).await.is_err());
    let archive = Archive::in_directory()?;
    let mut syncer = archive.attach(&primary, None, &[]).await?;
    ensure!(client.put("refused", "", None).await.is_err());
    primary.etcdctl(&["alarm", "disarm"]).await?;
    client.put("accepted", "", None).await?;
    syncer.wait_logged("archive-unrestorable").await?;
    flush_archive(&mut syncer, &primary).await?;
    ensure!(archive.json(&["restore", "restored.db"]).await?["keys"] == 1);
    ensure!(archive.json(&["archive"]).await?["gaps"][0].is_object());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_base_from_before_the_alarm_decides_a_put() -> Result<()> {
    let primary = Cluster::builder(Version::V3_5).extra_args(["--quota-backend-bytes=1000000"]);
    let primary = primary.start().await?;
    let archive = Archive::in_directory()?.encrypted()?;
    let mut syncer = archive.attach(&primary, None, &[]).await?;
    let mut client = primary.client().await?;
    client.put("accepted", "", None).await?;
    ensure!(client.put("large", vec![0; 1_100_000], None).await.is_err());
    // A new key causes a base, which has the alarm.
    archive.set_keys(&[NEW_KEY, OLD_KEY])?;
    eventually("the second base is stored", PATIENCE, async || {
        ensure!(syncer.events("base-stored")?.len() == 2);
        Ok(())
    })
    .await?;
    flush_archive(&mut syncer, &primary).await?;
    ensure!(client.put("refused", "", None).await.is_err());
    syncer.wait_logged("archive-unrestorable").await?;
    syncer.kill()?;
    // The instance may already have taken a third base, from which a restore would start.
    archive.files("base")?.iter().skip(2).try_for_each(std::fs::remove_file)?;

    let restored = archive.run(&["restore", "restored.db", "--json"]).await?;
    restored.assert_success()?;
    ensure!(restored.stderr.contains("trying an earlier base"), "{}", restored.stderr);
    ensure!(restored.json()?["keys"] == 1);
    Ok(())
}
