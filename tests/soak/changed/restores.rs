//! Tests a primary that is restored in place from a snapshot, with various terms and log lengths.

use anyhow::{Context, Result};
use etcd_syncer_harness::{ClusterBuilder, Scene, Version};

use super::{cluster, finish, run_load_for};

/// What happens between the backup and the restore (index 0), and after the restore (index 1).
/// Restarts raise the term, and seconds of load lengthen the log.
struct Scenario {
    restarts: [usize; 2],
    seconds: [u64; 2],
    /// Whether the standby is paused while the primary is restored.
    is_standby_paused: bool,
    copies_new_history: bool,
    /// Arguments for `etcdutl snapshot restore`.
    args: &'static [&'static str],
}

async fn restore_primary(name: &str, primary: ClusterBuilder, scenario: Scenario) -> Result<()> {
    let args: &[&str] = if scenario.copies_new_history { &["--on-new-history=copy"] } else { &[] };
    let mut scene = Box::pin(Scene::begin(primary, cluster(Version::V3_7), args)).await?;
    let members = scene.primary.member_list().await?;
    let learner = members.iter().find(|member| member.is_learner());
    let learner = format!("{:x}", learner.context("no learner")?.id());
    let directory = tempfile::tempdir()?;
    let saved = directory.path().join("saved.db");
    run_load_for(2).await;
    scene.primary.save(0, &saved).await?;
    for _ in 0..scenario.restarts[0] {
        let leader = scene.primary.leader().await?;
        scene.primary.restart(leader).await?;
    }
    run_load_for(scenario.seconds[0]).await;
    if scenario.is_standby_paused {
        scene.standby.pause(0)?;
        run_load_for(2).await;
    }
    scene.primary.restore_with(&saved, scenario.args).await?;
    for _ in 0..scenario.restarts[1] {
        let leader = scene.primary.leader().await?;
        scene.primary.restart(leader).await?;
    }
    run_load_for(scenario.seconds[1]).await;
    if scenario.is_standby_paused {
        scene.standby.resume(0)?;
    }
    scene.readd_learner_and_restart().await?;
    // The evidence of the restore is that the primary does not know the former learner's id.
    let halts = (!scenario.copies_new_history).then_some(learner.as_str());
    finish(name, scene, halts).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_with_lower_term_and_shorter_log_halts() -> Result<()> {
    let scenario = Scenario {
        restarts: [3, 0],
        seconds: [12, 1],
        is_standby_paused: false,
        copies_new_history: false,
        args: &[],
    };
    restore_primary("lower term, shorter log", cluster(Version::V3_5), scenario).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_with_equal_term_is_copied_after_standby_pause() -> Result<()> {
    let scenario = Scenario {
        restarts: [0, 0],
        seconds: [3, 25],
        is_standby_paused: true,
        copies_new_history: true,
        args: &[],
    };
    let name = "equal term, longer log, standby paused";
    restore_primary(name, cluster(Version::V3_6), scenario).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_with_higher_term_on_three_members_halts() -> Result<()> {
    let scenario = Scenario {
        restarts: [0, 3],
        seconds: [3, 3],
        is_standby_paused: false,
        copies_new_history: false,
        args: &[],
    };
    let primary = cluster(Version::V3_4).members(3);
    restore_primary("higher term, three members", primary, scenario).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_with_bumped_revision_is_copied() -> Result<()> {
    let scenario = Scenario {
        restarts: [0, 0],
        seconds: [3, 3],
        is_standby_paused: false,
        copies_new_history: true,
        args: &["--bump-revision=1000000", "--mark-compacted"],
    };
    restore_primary("bumped revision", cluster(Version::V3_6), scenario).await
}
