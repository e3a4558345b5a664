//! Tests a standby that accepts no writes for minutes while the primary compacts its raft log, and
//! a standby that is restored from a backup.

use anyhow::{Result, ensure};

use super::{MINUTES, end, one, work_for};
use crate::harness::{ClusterBuilder, Scene, Version};

/// A primary that retains so few log entries that it must send a snapshot after the outage.
fn primary(version: Version) -> ClusterBuilder {
    one(version).snapshot_count(500).catch_up_entries(500)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replication_resumes_after_standby_is_paused() -> Result<()> {
    let primary = primary(Version::V3_5);
    let mut scene = Box::pin(Scene::begin(primary, one(Version::V3_7), &[])).await?;
    scene.standby.pause(0)?;
    tokio::time::sleep(MINUTES).await;
    scene.standby.resume(0)?;
    scene.wait_in_sync().await?;
    end("standby frozen", scene, None).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replication_resumes_after_standby_is_killed() -> Result<()> {
    let primary = primary(Version::V3_7);
    let mut scene = Box::pin(Scene::begin(primary, one(Version::V3_5), &[])).await?;
    scene.standby.kill(0)?;
    tokio::time::sleep(MINUTES).await;
    scene.standby.restart(0).await?;
    scene.wait_in_sync().await?;
    end("standby gone", scene, None).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replication_resumes_after_standby_is_out_of_space() -> Result<()> {
    let quota = ["--quota-backend-bytes=4194304"];
    let standby = one(Version::V3_6).extra_args(quota);
    let mut scene = Box::pin(Scene::begin(primary(Version::V3_6), standby, &[])).await?;
    let mut client = scene.primary.client().await?;
    for number in 0..120_u8 {
        let key = format!("big/{}", number % 10);
        client.put(key, vec![number; 64 << 10], None).await?;
    }
    tokio::time::sleep(MINUTES).await;
    let status = scene.syncer.status().await?;
    let trouble = status["standby_trouble"].as_str().unwrap_or_default();
    ensure!(trouble.contains("out of space"), "{status}");
    // Apply the suggested remedy repeatedly, because the remaining history is larger than the
    // quota.
    let mut times = 0;
    while !scene.syncer.status().await?["not_in_sync"].is_null() {
        ensure!(times < 20, "{}", scene.syncer.status().await?);
        times += 1;
        let standby = &scene.standby;
        let response = standby.client().await?.get("-", None).await?;
        let revision = response.header().map_or(0, |header| header.revision());
        let compact = ["compact", "--physical", &revision.to_string()];
        standby.etcdctl(&compact).await?;
        standby.etcdctl(&["defrag"]).await?;
        standby.etcdctl(&["alarm", "disarm"]).await?;
        work_for(10).await;
    }
    println!("made room {times} times");
    scene.wait_in_sync().await?;
    end("standby full", scene, None).await
}

/// After the restore, the standby contains fewer entries than the learner has acknowledged.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn standby_restored_from_older_files_halts_replication() -> Result<()> {
    let mut scene = Box::pin(Scene::begin(one(Version::V3_6), one(Version::V3_7), &[])).await?;
    let directory = tempfile::tempdir()?;
    let copy = directory.path().join("copy");
    scene.standby.stop(0).await?;
    scene.standby.copy_files(0, &copy)?;
    scene.standby.restart(0).await?;
    scene.wait_in_sync().await?;
    work_for(5).await;
    scene.stop_load();
    work_for(5).await;
    scene.standby.stop(0).await?;
    scene.standby.restore_files(0, &copy)?;
    scene.standby.restart(0).await?;
    work_for(10).await;
    end("standby put back", scene, Some("add it again")).await
}
