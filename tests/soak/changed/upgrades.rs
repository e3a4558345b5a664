//! Tests upgrades and downgrades of the primary. etcd versions differ in which requests they
//! permit, so each entry must be evaluated under the rules of the version that applied it.

use anyhow::Result;
use etcd_syncer_harness::{Load, Scene, Version};

use super::{cluster, finish, run_load_for, start};

/// Upgrades the primary while the instance is stopped, so that the backlog contains
/// version-dependent requests from before and after the upgrade.
async fn upgrade_while_stopped(scene: &mut Scene, to: Version) -> Result<()> {
    scene.stop_instance().await?;
    Load::send_version_dependent_requests(&scene.primary).await?;
    scene.primary.restart_as(0, to).await?;
    Load::send_version_dependent_requests(&scene.primary).await?;
    scene.syncer.respawn()?;
    scene.wait_in_sync().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn upgrade_from_3_4_to_3_7_while_the_instance_is_stopped() -> Result<()> {
    let mut scene = start(Version::V3_4, Version::V3_7).await?;
    for to in [Version::V3_5, Version::V3_6, Version::V3_7] {
        run_load_for(3).await;
        Box::pin(upgrade_while_stopped(&mut scene, to)).await?;
    }
    finish("3.4 to 3.7, instance stopped", scene, None).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn upgrade_from_3_4_to_3_7_while_the_standby_is_paused() -> Result<()> {
    let mut scene = start(Version::V3_4, Version::V3_7).await?;
    for to in [Version::V3_5, Version::V3_6, Version::V3_7] {
        run_load_for(3).await;
        scene.standby.pause(0)?;
        run_load_for(2).await;
        scene.primary.restart_as(0, to).await?;
        run_load_for(2).await;
        scene.standby.resume(0)?;
        scene.wait_in_sync().await?;
    }
    finish("3.4 to 3.7, standby paused", scene, None).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn change_to_another_patch_version_and_back() -> Result<()> {
    let mut scene = start(Version::V3_5, Version::V3_6).await?;
    for version in [OLD_PATCH, "3.5"] {
        run_load_for(3).await;
        scene.stop_instance().await?;
        Load::send_version_dependent_requests(&scene.primary).await?;
        scene.primary.restart_as_patch_version(0, version).await?;
        Load::send_version_dependent_requests(&scene.primary).await?;
        scene.syncer.respawn()?;
        scene.wait_in_sync().await?;
    }
    finish("to 3.5.27 and back", scene, None).await
}

/// etcd 3.5.28 changed the permission checks for the restricted user's requests.
const OLD_PATCH: &str = "3.5.27";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolling_upgrade_of_three_members() -> Result<()> {
    let primary = cluster(Version::V3_5).members(3);
    let mut scene = start(primary, Version::V3_7).await?;
    for member in 0..3 {
        scene.primary.restart_as(member, Version::V3_6).await?;
        run_load_for(5).await;
    }
    finish("three members from 3.5 to 3.6", scene, None).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn downgrade_to_the_previous_minor_version() -> Result<()> {
    let mut scene = start(Version::V3_6, Version::V3_7).await?;
    run_load_for(6).await;
    scene.stop_instance().await?;
    scene.primary.etcdctl(&["downgrade", "enable", "3.5"]).await?;
    Load::send_version_dependent_requests(&scene.primary).await?;
    run_load_for(5).await;
    // After a downgrade, the member serves no clients until all members, including the learner,
    // report their version.
    scene.syncer.respawn()?;
    if let Err(error) = scene.primary.restart_as(0, Version::V3_5).await {
        return Err(error.context(scene.syncer.log()?));
    }
    Load::send_version_dependent_requests(&scene.primary).await?;
    finish("3.6 back to 3.5", scene, None).await
}

/// The backup from before the upgrade reaches the same term as the discarded history.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn upgrade_rolled_back_from_a_backup_halts_replication() -> Result<()> {
    for is_stopped in [false, true] {
        let mut scene = start(Version::V3_5, Version::V3_7).await?;
        let directory = tempfile::tempdir()?;
        let copy = directory.path().join("copy");
        scene.primary.stop(0).await?;
        scene.primary.copy_files(0, &copy)?;
        scene.primary.restart_as(0, Version::V3_6).await?;
        run_load_for(3).await;
        if is_stopped {
            scene.stop_instance().await?;
        }
        scene.primary.stop(0).await?;
        scene.primary.restore_files(0, &copy)?;
        scene.primary.restart_as(0, Version::V3_5).await?;
        run_load_for(8).await;
        if is_stopped {
            scene.syncer.respawn()?;
        }
        finish("an upgrade rolled back", scene, Some("`etcd-syncer resync")).await?;
    }
    Ok(())
}
