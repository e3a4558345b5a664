//! Tests `replay`, which applies a lost primary's data directories, saved snapshots or captured
//! logs to the standby, up to the last committed entry. This file has the shared helpers; each
//! submodule covers one kind of input or option.

mod captured;
mod interrupted_install;
mod lost;
mod point_in_time;
mod saved;
mod scoped;
mod standby_auth;
mod unusable_input;

use std::path::Path;
use std::process::Output;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::harness::{Cluster, META_PREFIX, command, read_keys, report};

/// Runs `replay --json` into `standby`, and returns its output.
async fn replay(standby: &Cluster, args: &[&str]) -> Result<Output> {
    command("replay", standby, &[args, &["--json"]].concat()).await
}

/// Runs `replay` into `standby`, requires success, and returns the report.
pub(crate) async fn replay_report(standby: &Cluster, args: &[&str]) -> Result<Value> {
    report("replay", standby, args).await
}

/// Asserts that `replay` exits with `code`, prints all of `words`, and does not modify the standby.
async fn assert_replay_refused(
    standby: &Cluster,
    args: &[&str],
    code: i32,
    words: &[&str],
) -> Result<()> {
    let client = standby.client().await?;
    let before = read_keys(&client).await?;
    let output = replay(standby, args).await?;
    let printed = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.code() == Some(code), "{args:?}: {output:?}");
    for word in words {
        ensure!(printed.contains(word), "no {word:?} in {printed}");
    }
    ensure!(read_keys(&client).await? == before, "something was written");
    Ok(())
}

fn path(path: &Path) -> Result<&str> {
    path.to_str().context("a path")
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
