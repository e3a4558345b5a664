//! Reads a member's progress from `/metrics` and `/version`, which need no credentials.

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::{Cluster, PATIENCE, Version, eventually, http_get};

use crate::histories::requests::{IntoRequest as _, range};
use crate::histories::rpc::{Connection, Response};

const COMPACTIONS: &str = "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds_count";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Gauges {
    pub(crate) has_leader: bool,
    pub(crate) is_leader: bool,
    pub(crate) committed: u64,
    pub(crate) applied: u64,
    pub(crate) revision: i64,
    pub(crate) compact: i64,
    pub(crate) auth_revision: u64,
    /// The number of compactions that have finished since the member started.
    pub(crate) compactions: i64,
}

impl Gauges {
    pub(crate) async fn of(cluster: &Cluster, member: usize) -> Result<Self> {
        let response = http_get(&cluster.client_address(member)?, "/metrics").await?;
        ensure!(response.status == 200, "metrics: {}", response.status);
        let gauge = |name: &str| -> Result<i64> {
            let mut lines = response.body.lines();
            let number = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
            let number: f64 = number.with_context(|| format!("no {name}"))?.parse()?;
            format!("{number}").parse().with_context(|| format!("{name} is {number}"))
        };
        Ok(Self {
            has_leader: gauge("etcd_server_has_leader")? == 1,
            is_leader: gauge("etcd_server_is_leader")? == 1,
            committed: u64::try_from(gauge("etcd_server_proposals_committed_total")?)?,
            applied: u64::try_from(gauge("etcd_server_proposals_applied_total")?)?,
            revision: gauge("etcd_debugging_mvcc_current_revision")?,
            compact: gauge("etcd_debugging_mvcc_compact_revision")?,
            auth_revision: u64::try_from(gauge("etcd_debugging_auth_revision")?)?,
            compactions: gauge(COMPACTIONS)?,
        })
    }

    /// Like `of`, but fails unless the member has applied every entry that the cluster had
    /// committed before the call.
    pub(crate) async fn caught_up(cluster: &Cluster, member: usize) -> Result<Self> {
        // A linearizable read adds no entry, and etcd checks permissions only after its read index.
        let connection = Connection::to(cluster.client_endpoints()[member].clone())?;
        let read = connection.send(&range("any", 0).into_request(), None).await?;
        ensure!(!matches!(read, Response::Unknown), "member {member} serves no read");
        let gauges = Self::of(cluster, member).await?;
        ensure!(gauges.has_leader && gauges.applied >= gauges.committed, "{gauges:?}");
        Ok(gauges)
    }
}

/// Waits until all members have caught up at the same index twice in a row, and returns the first
/// member's metrics. The second round finds proposals that were in flight during the first.
pub(crate) async fn wait_idle(cluster: &Cluster) -> Result<Gauges> {
    eventually("the cluster is idle", PATIENCE, async || {
        let mut all = Vec::new();
        for member in (0..cluster.size()).chain(0..cluster.size()) {
            all.push(Gauges::caught_up(cluster, member).await?);
        }
        let index = all[0].applied;
        ensure!(all.iter().all(|gauges| gauges.applied == index), "{all:?}");
        Ok(all[cluster.size()])
    })
    .await
}

/// Waits until the cluster version is set. Until then, the cluster is not sent password hashes,
/// and cannot be upgraded again.
pub(crate) async fn wait_cluster_version(cluster: &Cluster, version: Version) -> Result<()> {
    let wanted = format!("\"etcdcluster\":\"{version}.");
    let address = cluster.client_address(0)?;
    eventually("the cluster has a version", PATIENCE, async || {
        let response = http_get(&address, "/version").await?;
        ensure!(response.body.contains(&wanted), "{}", response.body);
        Ok(())
    })
    .await
}
