//! Tests a standby that accepts no writes for minutes while the primary compacts its raft log, and
//! a standby that is restored from a backup.

use anyhow::{Result, ensure};
use etcd_syncer_harness::{ClusterBuilder, Version};

use super::{cluster, finish, run_load_for, start};
use crate::settings::{outage_duration, sized};

const OUTAGE_SECONDS: u64 = 120;

/// A primary that retains so few log entries that it must send a snapshot after the outage.
fn primary(version: Version) -> ClusterBuilder {
    cluster(version).snapshot_count(500).catch_up_entries(500)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replication_resumes_after_standby_is_paused() -> Result<()> {
    let primary = primary(Version::V3_5);
    let mut scene = start(primary, Version::V3_7).await?;
    scene.standby.pause(0)?;
    tokio::time::sleep(outage_duration(sized(OUTAGE_SECONDS, 40))?).await;
    scene.standby.resume(0)?;
    scene.wait_in_sync().await?;
    finish("standby paused", scene, None).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replication_resumes_after_standby_is_killed() -> Result<()> {
    let primary = primary(Version::V3_7);
    let mut scene = start(primary, Version::V3_5).await?;
    scene.standby.kill(0)?;
    tokio::time::sleep(outage_duration(sized(OUTAGE_SECONDS, 40))?).await;
    scene.standby.restart(0).await?;
    scene.wait_in_sync().await?;
    finish("standby killed", scene, None).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replication_resumes_after_standby_is_out_of_space() -> Result<()> {
    let quota = ["--quota-backend-bytes=4194304"];
    let standby = cluster(Version::V3_6).extra_args(quota);
    let mut scene = start(primary(Version::V3_6), standby).await?;
    let mut client = scene.primary.client().await?;
    for number in 0..120_u8 {
        let key = format!("big/{}", number % 10);
        client.put(key, vec![number; 64 << 10], None).await?;
    }
    tokio::time::sleep(outage_duration(sized(OUTAGE_SECONDS, 40))?).await;
    let status = scene.syncer.status().await?;
    ensure!(status["standby_trouble_id"] == "standby-out-of-space", "{status}");
    // Apply the suggested remedy repeatedly, because the remaining history is larger than the
    // quota.
    let mut attempts = 0;
    while !scene.syncer.status().await?["not_in_sync"].is_null() {
        ensure!(attempts < 20, "{}", scene.syncer.status().await?);
        attempts += 1;
        let standby = &scene.standby;
        let response = standby.client().await?.get("-", None).await?;
        let revision = response.header().map_or(0, |header| header.revision());
        let compact = ["compact", "--physical", &revision.to_string()];
        standby.etcdctl(&compact).await?;
        standby.etcdctl(&["defrag"]).await?;
        standby.etcdctl(&["alarm", "disarm"]).await?;
        run_load_for(10).await;
    }
    println!("freed space {attempts} times");
    scene.wait_in_sync().await?;
    finish("standby full", scene, None).await
}

/// After the restore, the standby contains fewer entries than the learner has acknowledged.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn standby_restored_from_older_files_halts_replication() -> Result<()> {
    let mut scene = start(Version::V3_6, Version::V3_7).await?;
    let directory = tempfile::tempdir()?;
    let copy = directory.path().join("copy");
    scene.standby.stop(0).await?;
    scene.standby.copy_files(0, &copy)?;
    scene.standby.restart(0).await?;
    scene.wait_in_sync().await?;
    run_load_for(5).await;
    scene.stop_load();
    run_load_for(5).await;
    scene.standby.stop(0).await?;
    scene.standby.restore_files(0, &copy)?;
    scene.standby.restart(0).await?;
    run_load_for(10).await;
    finish("standby restored", scene, Some("member add")).await
}
