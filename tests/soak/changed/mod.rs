//! Changes or disrupts a cluster while there is a backlog, with auth, restricted users and leases.
//! The submodules cover membership changes, restores, standby outages and etcd upgrades. The
//! clusters must end up equal, if necessary after the remedy that a halt suggests, and "in sync"
//! must never be reported while they differ.

mod membership;
mod restores;
mod standby_outages;
mod upgrades;

use std::time::Duration;

use anyhow::{Result, ensure};
use etcd_syncer_harness::{Cluster, ClusterBuilder, Scene, SceneOutcome, Version};

/// An argument for `finish` that accepts both outcomes: no halt, or a halt for any reason.
const EITHER: Option<&str> = Some("");

fn cluster(version: Version) -> ClusterBuilder {
    Cluster::builder(version)
}

async fn start(
    primary: impl Into<ClusterBuilder>,
    standby: impl Into<ClusterBuilder>,
) -> Result<Scene> {
    Box::pin(Scene::begin(primary.into(), standby.into(), &[])).await
}

async fn run_load_for(seconds: u64) {
    tokio::time::sleep(Duration::from_secs(seconds)).await;
}

/// Finishes a scene and prints its outcome. If a halt is expected, `halts` is a command or an id
/// that its message must contain.
async fn finish(name: &str, scene: Scene, halts: Option<&str>) -> Result<()> {
    let outcome = Box::pin(scene.end()).await?;
    let (result, seen) = match &outcome {
        SceneOutcome::Equal(seen) => ("equal", seen),
        SceneOutcome::Halted(reason, seen) => (reason.as_str(), seen),
    };
    println!(
        "{name}: {result}\n{}seconds: {} in sync, {} not; {} equal, {} different, {} unknown\n",
        seen.timeline, seen.in_sync, seen.not_in_sync, seen.equal, seen.different, seen.unknown
    );
    match halts {
        None => ensure!(matches!(outcome, SceneOutcome::Equal(_)), "{name} halted: {result}"),
        Some(expected) => {
            ensure!(result.contains(expected), "{name}: no {expected:?} in {result:?}")
        }
    }
    Ok(())
}
