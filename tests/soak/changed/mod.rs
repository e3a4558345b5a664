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

use crate::harness::{Cluster, ClusterBuilder, Scene, SceneOutcome, Version};

/// The duration of a long outage.
const MINUTES: Duration = Duration::from_secs(120);

/// An argument for `end` that accepts both outcomes: no halt, or a halt for any reason.
const EITHER: Option<&str> = Some("");

fn one(version: Version) -> ClusterBuilder {
    Cluster::builder(version)
}

async fn work_for(seconds: u64) {
    tokio::time::sleep(Duration::from_secs(seconds)).await;
}

/// Finishes a scene and prints its outcome. If a halt is expected, `halts` is text that its message
/// must contain.
async fn end(name: &str, scene: Scene, halts: Option<&str>) -> Result<()> {
    let end = Box::pin(scene.end()).await?;
    let (how, seen) = match &end {
        SceneOutcome::Equal(seen) => ("equal", seen),
        SceneOutcome::Halted(reason, seen) => (reason.as_str(), seen),
    };
    println!(
        "{name}: {how}\n{}seconds: {} in sync, {} not; {} equal, {} different, {} unknown\n",
        seen.timeline, seen.in_sync, seen.not_in_sync, seen.equal, seen.different, seen.unknown
    );
    match halts {
        None => ensure!(
            matches!(end, SceneOutcome::Equal(_)),
            "{name} halted: {how}"
        ),
        Some(words) => ensure!(how.contains(words), "{name}: no {words:?} in {how:?}"),
    }
    Ok(())
}
