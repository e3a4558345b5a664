//! Tests changes to the primary's members during replication: replaced, restored or cloned members,
//! and `--force-new-cluster`.

use anyhow::Result;
use etcd_syncer_harness::Version;

use super::{EITHER, cluster, finish, run_load_for, start};

/// `--force-new-cluster` removes all other members, including the learner.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replication_resumes_after_force_new_cluster() -> Result<()> {
    let primary = cluster(Version::V3_5).members(3);
    let mut scene = start(primary, Version::V3_7).await?;
    run_load_for(3).await;
    // etcd discards the entries above the commit index in the survivor's WAL. Only a leader that
    // has lost its quorum and then stops cleanly is sure to keep all that the standby has applied.
    let leader = scene.primary.leader().await?;
    for follower in [(leader + 1) % 3, (leader + 2) % 3] {
        scene.primary.kill(follower)?;
    }
    scene.primary.stop(leader).await?;
    scene.primary.force_new_cluster(leader).await?;
    scene.start_load().await?;
    run_load_for(3).await;
    scene.readd_learner_and_restart().await?;
    finish("--force-new-cluster", scene, None).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replication_resumes_after_all_members_are_replaced() -> Result<()> {
    let primary = cluster(Version::V3_6).members(3);
    let mut scene = start(primary, Version::V3_7).await?;
    for old in 0..3 {
        let id = scene.primary.member_id(old)?;
        scene.primary.remove_member(id).await?;
        scene.primary.add_member().await?;
        scene.start_load().await?;
        run_load_for(3).await;
    }
    // No member is left at the originally configured URLs.
    scene.stop_instance().await?;
    let peers = scene.primary.peer_urls().join(",");
    let clients = scene.primary.endpoints();
    scene.syncer.add_arg(format!("--primary-peer-urls={peers}"));
    scene.syncer.add_arg(format!("--primary-endpoints={clients}"));
    run_load_for(3).await;
    scene.syncer.respawn()?;
    finish("all members replaced", scene, None).await
}

/// The restored member reports its own outdated state, not the cluster's.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replication_continues_when_one_member_is_restored() -> Result<()> {
    let primary = cluster(Version::V3_5).members(3);
    let mut scene = start(primary, Version::V3_7).await?;
    let directory = tempfile::tempdir()?;
    let copy = directory.path().join("copy");
    let member = (scene.primary.leader().await? + 1) % 3;
    scene.primary.stop(member).await?;
    scene.primary.copy_files(member, &copy)?;
    scene.primary.restart(member).await?;
    run_load_for(5).await;
    scene.primary.stop(member).await?;
    scene.primary.restore_files(member, &copy)?;
    // Restart the leader. If it remembered what the member had acknowledged, its heartbeat would
    // make the member panic.
    let leader = scene.primary.leader().await?;
    scene.primary.stop(leader).await?;
    scene.primary.restart(leader).await?;
    scene.primary.restart(member).await?;
    run_load_for(10).await;
    finish("one member restored", scene, None).await
}

/// An operator starts a clone of the primary, for example for testing. The clone has the same ids,
/// and can reach the learner.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clone_of_the_primary_does_not_corrupt_the_standby() -> Result<()> {
    let mut scene = start(Version::V3_6, Version::V3_7).await?;
    let directory = tempfile::tempdir()?;
    run_load_for(2).await;
    scene.stop_load();
    run_load_for(4).await;
    scene.primary.stop(0).await?;
    let files = directory.path().join("copy");
    scene.primary.copy_files(0, &files)?;
    scene.primary.restart(0).await?;
    let copy = scene.primary.run_copy(0, &files)?;
    scene.start_load().await?;
    run_load_for(15).await;
    drop(copy);
    finish("a clone of the primary", scene, EITHER).await
}
