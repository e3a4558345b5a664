//! Tests `replay`, which applies a lost primary's data directories, saved snapshots or captured
//! logs to the standby, up to the last committed entry. This file has the shared helpers; each
//! submodule covers one kind of input or option.

mod captured;
mod files;
mod histories;
mod interrupted_install;
mod lost;
mod point_in_time;
pub(super) mod saved;
mod scoped;
mod standby_auth;
mod unusable_input;

use std::path::Path;

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::{
    Cluster, ClusterBuilder, CommandOutput, META_PREFIX, Version, clusters, command, read_keys,
    report,
};
use serde_json::Value;

/// Runs `replay --json` into `standby`, and returns its output.
async fn replay(standby: &Cluster, args: &[&str]) -> Result<CommandOutput> {
    command("replay", standby, &[args, &["--json"]].concat()).await
}

/// Runs `replay` into `standby`, requires success, and returns the report.
pub(crate) async fn replay_report(standby: &Cluster, args: &[&str]) -> Result<Value> {
    report("replay", standby, args).await
}

/// Runs `replay`, checks that it did not modify the standby, and returns its output.
async fn replay_without_effect(standby: &Cluster, args: &[&str]) -> Result<CommandOutput> {
    let client = standby.client().await?;
    let before = read_keys(&client).await?;
    let output = replay(standby, args).await?;
    ensure!(read_keys(&client).await? == before, "{args:?} modified the standby");
    Ok(output)
}

/// Asserts that `replay` fails with this exit code and error identifier, mentions each of the
/// options or keys in `mentioned`, and does not modify the standby.
async fn assert_replay_refused(
    standby: &Cluster,
    args: &[&str],
    (code, id): (i32, &str),
    mentioned: &[&str],
) -> Result<()> {
    let output = replay_without_effect(standby, args).await?;
    output.assert_error(code, id)?;
    assert_mentions(&output, code, mentioned)
}

fn assert_mentions(output: &CommandOutput, code: i32, mentioned: &[&str]) -> Result<()> {
    output.assert_code(code)?;
    let printed = &output.stderr;
    for word in mentioned {
        ensure!(printed.contains(word), "no {word:?} in {printed}");
    }
    Ok(())
}

/// Starts a primary and two standbys at once.
async fn with_two_standbys(
    primary: impl Into<ClusterBuilder>,
    standbys: [Version; 2],
) -> Result<(Cluster, Cluster, Cluster)> {
    let primary = Box::pin(primary.into().start());
    let (primary, (first, second)) = tokio::try_join!(primary, clusters(standbys[0], standbys[1]))?;
    Ok((primary, first, second))
}

fn path(path: &Path) -> Result<&str> {
    path.to_str().context("the path is not UTF-8")
}

/// The standby's keys, without etcd-syncer's metadata.
async fn keys(standby: &Cluster) -> Result<Vec<String>> {
    let (_, keys) = read_keys(&standby.client().await?).await?;
    let keys = keys
        .into_keys()
        .filter(|key| !key.starts_with(META_PREFIX))
        .map(|key| String::from_utf8_lossy(&key).into_owned());
    Ok(keys.collect())
}
