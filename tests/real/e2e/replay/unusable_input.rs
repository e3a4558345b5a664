//! Tests input that `replay` cannot use: it must report the reason and write nothing.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::{assert_replay_refused, path, replay, replay_report};
use crate::harness::{Cluster, Version, Workload, eventually};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unusable_data_directories_are_refused() -> Result<()> {
    let builder = || Cluster::builder(Version::V3_6);
    let mut primary = builder().snapshot_count(50).start().await?;
    let mut other = builder().start().await?;
    let standby = builder().start().await?;
    Workload::new(8).operations(300).run(&primary).await?;
    let (dir, foreign) = (path(primary.data_dir(0)?)?.to_owned(), other.data_dir(0)?);
    let foreign = path(foreign)?.to_owned();
    let of_primary = ["--data-dir", &dir];
    assert_replay_refused(&standby, &of_primary, 21, &["db", "etcd"]).await?;
    primary.stop(0).await?;
    other.stop(0).await?;

    let both = ["--data-dir", &dir, "--data-dir", &foreign];
    assert_replay_refused(&standby, &both, 11, &["belongs to cluster"]).await?;
    let none = ["--data-dir", "/nonexistent"];
    assert_replay_refused(&standby, &none, 1, &["/nonexistent"]).await?;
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
    assert_replay_refused(&standby, &log_only, 64, &["--primary-version", "3.5.33"]).await?;

    let report = replay_report(&standby, &of_primary).await?;
    ensure!(report["to_index"].as_u64() > Some(0), "{report}");
    let words = ["belongs to primary", "--stream"];
    assert_replay_refused(&standby, &["--data-dir", &foreign], 15, &words).await?;
    let same = ["--data-dir", &dir, "--data-dir", &dir];
    assert_replay_refused(&standby, &same, 1, &["both belong to member"]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wal_with_a_gap_is_refused_without_the_database() -> Result<()> {
    let mut primary = Cluster::builder(Version::V3_7)
        .members(3)
        .snapshot_count(100)
        .catch_up_entries(10)
        .start()
        .await?;
    let standby = Cluster::builder(Version::V3_6).start().await?;
    // A member that received a snapshot has a gap in its WAL.
    let late = (primary.leader().await? + 1) % 3;
    primary.kill(late)?;
    let endpoints = primary.client_endpoints().into_iter().enumerate();
    let endpoints = endpoints.filter(|(member, _)| *member != late);
    let endpoints = endpoints.map(|(_, endpoint)| endpoint).collect();
    let work = Workload::new(9).operations(900).clients(8);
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
    let words = ["is in none of the data directories", "install"];
    assert_replay_refused(&standby, &args, 16, &words).await?;
    // With the member's database, the gap does not matter.
    let dir = path(primary.data_dir(late)?)?;
    let report = replay_report(&standby, &["--data-dir", dir]).await?;
    ensure!(report["installed_index"].as_u64() > Some(0), "{report}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_member_is_refused_unless_it_missed_its_removal() -> Result<()> {
    for version in [Version::V3_4, Version::V3_5, Version::V3_6] {
        let mut primary = Cluster::builder(version).members(3).start().await?;
        let standby = Cluster::builder(Version::V3_6).start().await?;
        Workload::new(11).operations(100).run(&primary).await?;
        let gone = (primary.leader().await? + 1) % 3;
        let id = primary.status(gone).await?;
        let id = id.header().context("a header")?.member_id();
        primary.remove_member(id).await?;
        eventually("it ends", Duration::from_secs(20), async || {
            let dir = primary.data_dir(gone)?.join("member/snap/db");
            let locked = std::fs::File::open(dir)?.try_lock_shared();
            ensure!(locked.is_ok(), "it runs");
            Ok(())
        })
        .await?;
        let release = primary.binaries()?.version.clone();
        let dir = path(primary.data_dir(gone)?)?;
        let args = ["--data-dir", dir, "--primary-version", &release];
        let output = replay(&standby, &args).await?;
        if output.status.success() {
            // The member may have exited before it received its removal, or learned that it was
            // committed. The entries that it knew to be committed are still correct.
            let report: Value = serde_json::from_slice(&output.stdout)?;
            let entries = report["undetermined"][0]["entries"].as_array();
            let has_removal = |entries: &Vec<Value>| {
                let mut kinds = entries.iter().map(|entry| &entry["kind"]);
                kinds.any(|kind| kind == "conf_change")
            };
            ensure!(entries.is_none_or(has_removal), "{report}");
        } else {
            assert_replay_refused(&standby, &args, 1, &["it was removed"]).await?;
        }
        primary.kill(gone)?;
    }
    Ok(())
}
