//! Tests replication from real ZooKeeper servers: copying nodes, holding back mass deletions,
//! unusual server settings and migrating from zk2etcd. `shared` tests keys that several writers
//! share, `owners` keys without an owner, and `moves` a stream that writes into a primary with a
//! standby.

mod copy;
mod deletion_guard;
mod ensemble;
mod moves;
mod owners;
mod servers;
mod shared;
mod zk2etcd;

use anyhow::Result;
use etcd_syncer_harness::{Cluster, PATIENCE, Syncer, command};
use serde_json::Value;

/// Runs a subcommand, and returns its exit code and its combined stdout and stderr.
async fn outcome(subcommand: &str, etcd: &Cluster, args: &[&str]) -> Result<(Option<i32>, String)> {
    let output = command(subcommand, etcd, args).await?;
    Ok((output.code, output.printed()))
}

/// Runs `check --json`, and returns its exit code and its findings by kind.
async fn findings(etcd: &Cluster, servers: &str) -> Result<(Option<i32>, Value)> {
    let output = command("check", etcd, &[servers, "--json"]).await?;
    let mut report = output.json()?;
    Ok((output.code, report["keys"].take()))
}

/// Waits until the stream is not in sync for the reason with this identifier. Returns the status.
async fn wait_not_in_sync(syncer: &mut Syncer, id: &str) -> Result<Value> {
    let has_id = |status: &Value| status["not_in_sync_id"] == id;
    syncer.wait_status(id, PATIENCE, has_id).await
}

/// Waits until the stream is not in sync and the source reports these figures. Returns the reason.
async fn wait_figures(syncer: &mut Syncer, figures: &[(&str, u64)]) -> Result<String> {
    let has_figures = |status: &Value| {
        let found = &status["source"]["figures"];
        status["not_in_sync"].is_string()
            && figures.iter().all(|(name, value)| found[*name] == *value)
    };
    let what = format!("the figures are {figures:?}");
    let mut status = syncer.wait_status(&what, PATIENCE, has_figures).await?;
    Ok(serde_json::from_value(status["not_in_sync"].take())?)
}
