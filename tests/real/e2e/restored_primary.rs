//! Tests a primary that is restored from a backup in place. It keeps its URLs and cluster id but
//! has a different history, whose entries must never be applied on top of the standby's data.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::harness::{
    Cluster, Observer, Syncer, Version, attach, run_quoted_commands, wait_same_keys_and_values,
};

/// Generous, because a removal that shows only in member lists is trusted after ten seconds.
const SOON: Duration = Duration::from_secs(60);

/// The length of a history: each restart raises the raft term, and each put extends the log.
struct Course {
    restarts: usize,
    puts: usize,
}

async fn run(primary: &mut Cluster, name: &str, course: &Course) -> Result<()> {
    for _ in 0..course.restarts {
        let leader = primary.leader().await?;
        primary.restart(leader).await?;
    }
    let mut client = primary.client().await?;
    for put in 0..course.puts {
        client.put(format!("{name}/{put}"), name, None).await?;
    }
    Ok(())
}

/// `lost` is the history after the backup, and `new` the history between the restore and adding the
/// learner. `copies` sets `--on-new-history=copy`.
async fn restored(version: Version, copies: bool, lost: Course, new: Course) -> Result<()> {
    // One case has several members, each of which responds separately.
    let members = if version == Version::V3_4 { 3 } else { 1 };
    let primary = Cluster::builder(version).members(members);
    let mut primary = primary.start().await?;
    let standby = Cluster::builder(version).start().await?;
    let args: &[_] = if copies {
        &["--on-new-history=copy"]
    } else {
        &[]
    };
    let mut syncer = attach(&primary, &standby, args).await?;
    let directory = tempfile::tempdir()?;
    let saved = directory.path().join("saved.db");
    run(
        &mut primary,
        "kept",
        &Course {
            restarts: 0,
            puts: 20,
        },
    )
    .await?;
    primary.save(0, &saved).await?;
    run(&mut primary, "lost", &lost).await?;
    wait_same_keys_and_values(&primary, &standby, SOON).await?;
    let observer = Observer::start(&primary, &standby, &syncer);

    primary.restore(&saved).await?;
    let code = syncer.wait_exit(SOON).await?;
    ensure!(code == Some(17), "{code:?}: {}", syncer.log()?);
    run(&mut primary, "new", &new).await?;
    primary.add_learner(&syncer.peer_url()).await?;
    syncer.respawn()?;
    if !copies {
        let code = syncer.wait_exit(SOON).await?;
        let log = syncer.log()?;
        ensure!(code == Some(15), "{code:?}: {log}");
        for words in [
            "primary never had member",
            "`etcd-syncer resync --standby-endpoints=",
        ] {
            ensure!(log.contains(words), "no {words:?} in {log}");
        }
        let held = standby.client().await?.get("lost/0", None).await?;
        ensure!(held.kvs().len() == 1, "the standby did not stay as it was");
        run_quoted_commands(log.lines().last().unwrap_or_default()).await?;
        syncer.respawn()?;
    }
    run(
        &mut primary,
        "late",
        &Course {
            restarts: 0,
            puts: 20,
        },
    )
    .await?;
    let same = wait_same_keys_and_values(&primary, &standby, SOON).await;
    same.with_context(|| syncer.log().unwrap_or_default())?;
    observer.finish().await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_primary_with_lower_term_and_shorter_log_is_refused() -> Result<()> {
    let (lost, new) = (
        Course {
            restarts: 2,
            puts: 60,
        },
        Course {
            restarts: 0,
            puts: 5,
        },
    );
    Box::pin(restored(Version::V3_5, false, lost, new)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_primary_of_equal_term_and_longer_log_is_copied() -> Result<()> {
    let (lost, new) = (
        Course {
            restarts: 0,
            puts: 20,
        },
        Course {
            restarts: 0,
            puts: 150,
        },
    );
    Box::pin(restored(Version::V3_6, true, lost, new)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_primary_of_higher_term_is_copied() -> Result<()> {
    let (lost, new) = (
        Course {
            restarts: 0,
            puts: 20,
        },
        Course {
            restarts: 2,
            puts: 20,
        },
    );
    Box::pin(restored(Version::V3_4, true, lost, new)).await
}

/// A restored data directory still lists the learner, so only the leader's log reveals the new
/// history.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn halts_when_the_primary_data_directory_is_rolled_back() -> Result<()> {
    tokio::try_join!(
        files_put_back(0, "ends at index"),
        files_put_back(2, "has term")
    )?;
    Ok(())
}

async fn files_put_back(restarts: usize, evidence: &str) -> Result<()> {
    let mut primary = Cluster::builder(Version::V3_6).start().await?;
    let standby = Cluster::builder(Version::V3_6).start().await?;
    let mut syncer = attach(&primary, &standby, &[]).await?;
    let directory = tempfile::tempdir()?;
    let copy = directory.path().join("copy");
    primary.stop(0).await?;
    primary.copy_files(0, &copy)?;
    primary.restart(0).await?;
    run(&mut primary, "lost", &Course { restarts, puts: 50 }).await?;
    wait_same_keys_and_values(&primary, &standby, SOON).await?;

    primary.stop(0).await?;
    primary.restore_files(0, &copy)?;
    primary.restart(0).await?;
    let status = syncer.wait_status("it halts", SOON, |status| status["phase"] == "halted");
    let reason = status.await?["halted"]["reason"].to_string();
    ensure!(reason.contains(evidence), "{reason}");
    ensure!(reason.contains("etcd-syncer resync"), "{reason}");
    let held = standby.client().await?.get("lost/0", None).await?;
    ensure!(held.kvs().len() == 1, "the standby did not stay as it was");

    // With `--on-new-history=copy`, the instance starts again from a snapshot or from the whole
    // log.
    syncer.respawn_with(["--on-new-history=copy"])?;
    let same = wait_same_keys_and_values(&primary, &standby, SOON).await;
    same.with_context(|| syncer.log().unwrap_or_default())
}

/// After a failed upgrade or a restore of data directories, the new history reuses the raft terms
/// of the old one, and soon grows longer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn halts_when_a_rolled_back_primary_has_accepted_new_writes() -> Result<()> {
    let entry = "has a different entry of term";
    // In this case the leader has compacted the entries that differ, so only its snapshot shows the
    // change.
    let snapshot = "the snapshot differs from the standby in \"lost/0\", written at revision";
    tokio::try_join!(
        written_on(Version::V3_6, false, 40, entry),
        written_on(Version::V3_5, true, 40, entry),
        written_on(Version::V3_7, true, 1_000, snapshot),
    )?;
    Ok(())
}

async fn written_on(version: Version, is_away: bool, puts: usize, evidence: &str) -> Result<()> {
    let start = || {
        let cluster = Cluster::builder(version).snapshot_count(100);
        cluster.catch_up_entries(100).start()
    };
    let (mut primary, standby) = tokio::try_join!(start(), start())?;
    let endpoints = primary.endpoints();
    let builder = Syncer::builder(&primary, &standby)?.args(["--primary-endpoints", &endpoints]);
    primary.add_learner(&builder.peer_url()).await?;
    let mut syncer = builder.spawn()?;
    let directory = tempfile::tempdir()?;
    let copy = directory.path().join("copy");
    primary.stop(0).await?;
    primary.copy_files(0, &copy)?;
    primary.restart(0).await?;
    let written = |puts| Course { restarts: 0, puts };
    run(&mut primary, "lost", &written(5)).await?;
    wait_same_keys_and_values(&primary, &standby, SOON).await?;
    let in_sync = |status: &serde_json::Value| status["not_in_sync"].is_null();
    syncer.wait_status("in sync", SOON, in_sync).await?;
    let observer = Observer::start(&primary, &standby, &syncer);
    if is_away {
        syncer.terminate()?;
        syncer.wait_exit(SOON).await?;
    }
    primary.stop(0).await?;
    primary.restore_files(0, &copy)?;
    primary.restart(0).await?;
    // The same keys at the same revisions: only the values differ.
    for put in 0..5 {
        let mut client = primary.client().await?;
        client.put(format!("lost/{put}"), "again", None).await?;
    }
    run(&mut primary, "new", &written(puts)).await?;
    if is_away {
        syncer.respawn()?;
    }
    let halted = |status: &serde_json::Value| status["phase"] == "halted";
    let status = syncer.wait_status("it halts", SOON, halted).await?;
    let reason = status["halted"]["reason"].as_str().unwrap_or_default();
    ensure!(reason.contains(evidence), "{reason}");
    observer.finish().await?;

    // Neither a restarted instance nor a second one may resume without manual intervention.
    syncer.respawn()?;
    let code = syncer.wait_exit(SOON).await?;
    ensure!(code == Some(15), "{code:?}: {}", syncer.log()?);
    let held = standby.client().await?.get("lost/4", None).await?;
    let is_kept = held.kvs().first().is_some_and(|kv| kv.value() == b"lost");
    ensure!(is_kept, "the standby did not stay as it was");
    Ok(())
}

/// Removing the learner and adding it again does not change the primary's history.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn learner_that_is_added_again_resumes_without_a_snapshot() -> Result<()> {
    let mut primary = Cluster::builder(Version::V3_7).start().await?;
    let standby = Cluster::builder(Version::V3_7).start().await?;
    let mut syncer = attach(&primary, &standby, &[]).await?;
    let members = primary.member_list().await?;
    let learner = members.iter().find(|member| member.is_learner());
    primary
        .remove_member(learner.context("a learner")?.id())
        .await?;
    let code = syncer.wait_exit(SOON).await?;
    ensure!(code == Some(17), "{code:?}: {}", syncer.log()?);
    primary.add_learner(&syncer.peer_url()).await?;
    syncer.respawn()?;
    run(
        &mut primary,
        "late",
        &Course {
            restarts: 0,
            puts: 20,
        },
    )
    .await?;
    let same = wait_same_keys_and_values(&primary, &standby, SOON).await;
    same.with_context(|| syncer.log().unwrap_or_default())?;
    ensure!(syncer.installations()?.is_empty(), "{}", syncer.log()?);
    Ok(())
}
