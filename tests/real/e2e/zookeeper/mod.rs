//! Tests replication from real ZooKeeper servers: copying nodes, holding back mass deletions,
//! unusual server settings and migrating from zk2etcd. `shared` tests keys that several writers
//! share.

mod copy;
mod deletion_guard;
mod servers;
mod shared;
mod zk2etcd;

use anyhow::Result;

use crate::harness::{Cluster, command};

/// Runs a subcommand, and returns its exit code and its combined stdout and stderr.
async fn outcome(verb: &str, etcd: &Cluster, args: &[&str]) -> Result<(Option<i32>, String)> {
    let output = command(verb, etcd, args).await?;
    Ok((
        output.status.code(),
        String::from_utf8([output.stdout, output.stderr].concat())?,
    ))
}
