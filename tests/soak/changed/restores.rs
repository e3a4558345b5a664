//! Tests a primary that is restored in place from a snapshot, with various terms and log lengths.

use anyhow::Result;

use super::{end, one, work_for};
use crate::harness::{ClusterBuilder, Scene, Version};

/// What happens between the backup and the restore (index 0), and after the restore (index 1).
/// Restarts raise the term, and seconds of load lengthen the log.
struct Course {
    restarts: [usize; 2],
    seconds: [u64; 2],
    /// Whether the standby is paused while the primary is restored.
    is_frozen: bool,
    copies: bool,
    /// Arguments for `etcdutl snapshot restore`.
    args: &'static [&'static str],
}

async fn restored(name: &str, primary: ClusterBuilder, course: Course) -> Result<()> {
    let args: &[&str] = if course.copies {
        &["--on-new-history=copy"]
    } else {
        &[]
    };
    let mut scene = Box::pin(Scene::begin(primary, one(Version::V3_7), args)).await?;
    let directory = tempfile::tempdir()?;
    let saved = directory.path().join("saved.db");
    work_for(2).await;
    scene.primary.save(0, &saved).await?;
    for _ in 0..course.restarts[0] {
        let leader = scene.primary.leader().await?;
        scene.primary.restart(leader).await?;
    }
    work_for(course.seconds[0]).await;
    if course.is_frozen {
        scene.standby.pause(0)?;
        work_for(2).await;
    }
    scene.primary.restore_with(&saved, course.args).await?;
    for _ in 0..course.restarts[1] {
        let leader = scene.primary.leader().await?;
        scene.primary.restart(leader).await?;
    }
    work_for(course.seconds[1]).await;
    if course.is_frozen {
        scene.standby.resume(0)?;
    }
    scene.readd_learner_and_restart().await?;
    let halts = (!course.copies).then_some("primary never had member");
    end(name, scene, halts).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_with_lower_term_and_shorter_log_halts() -> Result<()> {
    let course = Course {
        restarts: [3, 0],
        seconds: [12, 1],
        is_frozen: false,
        copies: false,
        args: &[],
    };
    restored("lower term, shorter log", one(Version::V3_5), course).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_with_equal_term_is_copied_after_standby_pause() -> Result<()> {
    let course = Course {
        restarts: [0, 0],
        seconds: [3, 25],
        is_frozen: true,
        copies: true,
        args: &[],
    };
    restored("equal term, longer log, frozen", one(Version::V3_6), course).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_with_higher_term_on_three_members_halts() -> Result<()> {
    let course = Course {
        restarts: [0, 3],
        seconds: [3, 3],
        is_frozen: false,
        copies: false,
        args: &[],
    };
    let primary = one(Version::V3_4).members(3);
    restored("higher term, three members", primary, course).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_with_bumped_revision_is_copied() -> Result<()> {
    let course = Course {
        restarts: [0, 0],
        seconds: [3, 3],
        is_frozen: false,
        copies: true,
        args: &["--bump-revision=1000000", "--mark-compacted"],
    };
    restored("bumped revision", one(Version::V3_6), course).await
}
