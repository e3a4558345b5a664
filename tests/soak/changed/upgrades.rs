//! Tests upgrades and downgrades of the primary. etcd versions differ in which requests they
//! permit, so each entry must be evaluated under the rules of the version that applied it.

use anyhow::Result;

use super::{end, one, work_for};
use crate::harness::{Load, Scene, Version};

/// Upgrades the primary while the instance is stopped, so that the backlog contains
/// version-dependent requests from before and after the upgrade.
async fn away_during(scene: &mut Scene, to: Version) -> Result<()> {
    scene.stop_instance().await?;
    Load::send_version_dependent_requests(&scene.primary).await?;
    scene.primary.restart_as(0, to).await?;
    Load::send_version_dependent_requests(&scene.primary).await?;
    scene.syncer.respawn()?;
    scene.wait_in_sync().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn upgrade_from_3_4_to_3_7_while_the_instance_is_stopped() -> Result<()> {
    let mut scene = Box::pin(Scene::begin(one(Version::V3_4), one(Version::V3_7), &[])).await?;
    for to in [Version::V3_5, Version::V3_6, Version::V3_7] {
        work_for(3).await;
        Box::pin(away_during(&mut scene, to)).await?;
    }
    end("3.4 to 3.7, away", scene, None).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn upgrade_from_3_4_to_3_7_while_the_standby_is_paused() -> Result<()> {
    let mut scene = Box::pin(Scene::begin(one(Version::V3_4), one(Version::V3_7), &[])).await?;
    for to in [Version::V3_5, Version::V3_6, Version::V3_7] {
        work_for(3).await;
        scene.standby.pause(0)?;
        work_for(2).await;
        scene.primary.restart_as(0, to).await?;
        work_for(2).await;
        scene.standby.resume(0)?;
        scene.wait_in_sync().await?;
    }
    end("3.4 to 3.7, standby frozen", scene, None).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn change_to_another_patch_version_and_back() -> Result<()> {
    let mut scene = Box::pin(Scene::begin(one(Version::V3_5), one(Version::V3_6), &[])).await?;
    for release in [OLD_PATCH, "3.5"] {
        work_for(3).await;
        scene.stop_instance().await?;
        Load::send_version_dependent_requests(&scene.primary).await?;
        scene.primary.restart_as_patch_version(0, release).await?;
        Load::send_version_dependent_requests(&scene.primary).await?;
        scene.syncer.respawn()?;
        scene.wait_in_sync().await?;
    }
    end("to 3.5.27 and back", scene, None).await
}

/// etcd 3.5.28 changed the permission checks for the restricted user's requests.
const OLD_PATCH: &str = "3.5.27";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolling_upgrade_of_three_members() -> Result<()> {
    let primary = one(Version::V3_5).members(3);
    let mut scene = Box::pin(Scene::begin(primary, one(Version::V3_7), &[])).await?;
    for member in 0..3 {
        scene.primary.restart_as(member, Version::V3_6).await?;
        work_for(5).await;
    }
    end("three members from 3.5 to 3.6", scene, None).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn downgrade_to_the_previous_minor_version() -> Result<()> {
    let mut scene = Box::pin(Scene::begin(one(Version::V3_6), one(Version::V3_7), &[])).await?;
    work_for(6).await;
    scene.stop_instance().await?;
    scene
        .primary
        .etcdctl(&["downgrade", "enable", "3.5"])
        .await?;
    Load::send_version_dependent_requests(&scene.primary).await?;
    work_for(5).await;
    // After a downgrade, the member serves no clients until all members, including the learner,
    // report their version.
    scene.syncer.respawn()?;
    scene.primary.restart_as(0, Version::V3_5).await?;
    Load::send_version_dependent_requests(&scene.primary).await?;
    end("3.6 back to 3.5", scene, None).await
}

/// The backup from before the upgrade reaches the same term as the discarded history.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn upgrade_rolled_back_from_a_backup_halts_replication() -> Result<()> {
    for is_away in [false, true] {
        let mut scene = Box::pin(Scene::begin(one(Version::V3_5), one(Version::V3_7), &[])).await?;
        let directory = tempfile::tempdir()?;
        let copy = directory.path().join("copy");
        scene.primary.stop(0).await?;
        scene.primary.copy_files(0, &copy)?;
        scene.primary.restart_as(0, Version::V3_6).await?;
        work_for(3).await;
        if is_away {
            scene.stop_instance().await?;
        }
        scene.primary.stop(0).await?;
        scene.primary.restore_files(0, &copy)?;
        scene.primary.restart_as(0, Version::V3_5).await?;
        work_for(8).await;
        if is_away {
            scene.syncer.respawn()?;
        }
        end("an upgrade rolled back", scene, Some("`etcd-syncer resync")).await?;
    }
    Ok(())
}
