//! Streams from real ZooKeeper servers, and keys that several writers share.

mod copy;
mod holds;
mod servers;
mod shared;
mod zk2etcd;

use anyhow::Result;

use crate::harness::{Cluster, command};

/// The exit code of a subcommand, and all of its output.
async fn outcome(verb: &str, etcd: &Cluster, args: &[&str]) -> Result<(Option<i32>, String)> {
    let output = command(verb, etcd, args).await?;
    Ok((
        output.status.code(),
        String::from_utf8([output.stdout, output.stderr].concat())?,
    ))
}
