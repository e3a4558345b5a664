//! Tests input that `replay` cannot use. The command must report the reason and write nothing.

use anyhow::{Result, bail, ensure};
use etcd_syncer_harness::{Cluster, PATIENCE, Version, Workload, clusters, eventually};
use serde_json::Value;

use super::{
    assert_mentions, assert_replay_refused, path, replay, replay_report, replay_without_effect,
    with_two_standbys,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unusable_data_directories_are_refused() -> Result<()> {
    let primary = Cluster::builder(Version::V3_6).snapshot_count(50);
    let (mut primary, standby, mut other) = with_two_standbys(primary, [Version::V3_6; 2]).await?;
    Workload::new(8).operations(300).run(&primary).await?;
    let dir = path(primary.data_dir(0)?)?.to_owned();
    let foreign = other.data_dir(0)?;
    let foreign = path(foreign)?.to_owned();
    let of_primary = ["--data-dir", &dir];
    assert_replay_refused(&standby, &of_primary, (21, "database-in-use"), &["db"]).await?;
    primary.stop(0).await?;
    other.stop(0).await?;

    let both = ["--data-dir", &dir, "--data-dir", &foreign];
    assert_replay_refused(&standby, &both, (11, "data-dir-of-another-cluster"), &[]).await?;
    let none = ["--data-dir", "/nonexistent"];
    let output = replay_without_effect(&standby, &none).await?;
    assert_mentions(&output, 1, &["/nonexistent"])?;
    // Without the database, nothing records what preceded the WAL, including the etcd version.
    let wal = primary.data_dir(0)?.join("member/wal");
    let directory = tempfile::tempdir()?;
    for file in std::fs::read_dir(&wal)? {
        let file = file?;
        std::fs::copy(file.path(), directory.path().join(file.file_name()))?;
    }
    let names: Vec<_> = std::fs::read_dir(directory.path())?.collect::<Result<_, _>>()?;
    ensure!(!names.is_empty());
    let log_only = ["--data-dir", path(directory.path())?];
    let error = (64, "etcd-version-unknown");
    assert_replay_refused(&standby, &log_only, error, &["--primary-version", "3.5.33"]).await?;

    let report = replay_report(&standby, &of_primary).await?;
    ensure!(report["to_index"].as_u64() > Some(0), "{report}");
    let error = (15, "checkpoint-of-another-primary");
    assert_replay_refused(&standby, &["--data-dir", &foreign], error, &["--stream"]).await?;
    let same = ["--data-dir", &dir, "--data-dir", &dir];
    assert_replay_refused(&standby, &same, (1, "same-member-twice"), &[]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wal_with_a_gap_is_refused_without_the_database() -> Result<()> {
    let primary = Cluster::builder(Version::V3_7).members(3);
    let primary = primary.snapshot_count(100).catch_up_entries(10);
    let (mut primary, standby) = clusters(primary, Version::V3_6).await?;
    // A member that received a snapshot has a gap in its WAL.
    let late = (primary.leader().await? + 1) % 3;
    primary.kill(late)?;
    let endpoints = primary.client_endpoints().into_iter().enumerate();
    let endpoints = endpoints.filter(|(member, _)| *member != late);
    let endpoints = endpoints.map(|(_, endpoint)| endpoint).collect();
    let work = Workload::new(9).operations(400).clients(8);
    work.run_on(endpoints).await?;
    primary.restart(late).await?;
    Workload::new(10).operations(50).run(&primary).await?;
    for member in 0..3 {
        primary.stop(member).await?;
    }
    let directory = tempfile::tempdir()?;
    let wal = primary.data_dir(late)?.join("member/wal");
    for file in std::fs::read_dir(&wal)? {
        let file = file?;
        std::fs::copy(file.path(), directory.path().join(file.file_name()))?;
    }
    let copy = path(directory.path())?;
    let args = ["--data-dir", copy, "--primary-version", "3.7.1"];
    assert_replay_refused(&standby, &args, (16, "entry-not-in-logs"), &[]).await?;
    // With the member's database, the gap does not matter.
    let dir = path(primary.data_dir(late)?)?;
    let report = replay_report(&standby, &["--data-dir", dir]).await?;
    ensure!(report["installed_index"].as_u64() > Some(0), "{report}");
    Ok(())
}

/// The data directory of a removed member is refused, unless the member missed its removal.
async fn replay_removed_member(version: Version) -> Result<()> {
    let primary = Cluster::builder(version).members(3);
    let (mut primary, standby) = clusters(primary, Version::V3_6).await?;
    Workload::new(11).operations(100).run(&primary).await?;
    let leader = primary.leader().await?;
    let removed = (leader + 1) % 3;
    let id = primary.member_id((leader + 1) % 3)?;
    // Without the third member, the removal commits only after the removed member has logged it.
    primary.kill((leader + 2) % 3)?;
    let mut client = primary.client_of(leader).await?;
    let mut is_removed = false;
    eventually("the removed member exits", PATIENCE, async || {
        if !primary.is_running(removed)? {
            return Ok(());
        }
        if !is_removed {
            client.member_remove(id).await?;
            is_removed = true;
        }
        bail!("the member is still running")
    })
    .await?;
    let dir = path(primary.data_dir(removed)?)?;
    let args = ["--data-dir", dir, "--primary-version", primary.full_version(removed)?];
    let output = replay(&standby, &args).await?;
    if !output.is_success() {
        let error = (1, "data-dir-of-removed-member");
        return assert_replay_refused(&standby, &args, error, &[]).await;
    }
    // The member may have exited before it learned that its removal was committed. The entries that
    // it knew to be committed are still correct.
    let report = output.json()?;
    let entries = report["undetermined"][0]["entries"].as_array();
    let has_removal = |entries: &Vec<Value>| {
        let mut kinds = entries.iter().map(|entry| &entry["kind"]);
        kinds.any(|kind| kind == "conf_change")
    };
    ensure!(entries.is_none_or(has_removal), "{report}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_member_of_etcd_3_4_is_detected() -> Result<()> {
    Box::pin(replay_removed_member(Version::V3_4)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_member_of_etcd_3_5_is_detected() -> Result<()> {
    Box::pin(replay_removed_member(Version::V3_5)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_member_of_etcd_3_6_is_detected() -> Result<()> {
    Box::pin(replay_removed_member(Version::V3_6)).await
}
