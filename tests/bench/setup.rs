//! The settings and clusters that all parts of the benchmark share.

use std::time::Duration;

use anyhow::Result;
use etcd_syncer_harness::{Binaries, Cluster, ClusterBuilder, Login, Version, clusters, seed};

use crate::args::Args;
use crate::load::{self, Until, Written};
use crate::results::Conditions;
use crate::tool::Kind;

/// More entries than any part writes.
const LOG_ENTRIES: u64 = 100_000_000;
/// Enough for more than a million keys.
const QUOTA: [&str; 2] = ["--quota-backend-bytes", "8589934592"];

/// How much of its raft log a primary retains.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Log {
    /// Everything, except for the first entry from etcd 3.6 on.
    Whole,
    /// etcd's default.
    Default,
    /// So little that a learner needs a snapshot.
    Compacted,
}

/// The settings of a run.
#[derive(Debug)]
pub(crate) struct Setup {
    pub(crate) version: Version,
    pub(crate) binaries: Binaries,
    pub(crate) conditions: Conditions,
    pub(crate) load_for: Duration,
}

impl Setup {
    pub(crate) async fn new(args: &Args) -> Result<Self> {
        let (version, binaries) = Version::choose(args.etcd.as_deref()).await?;
        Ok(Self {
            version,
            conditions: Conditions {
                etcd: binaries.version.clone(),
                processors: std::thread::available_parallelism().map_or(0, usize::from),
                primary_members: usize::from(args.members),
                keys: args.keys,
                value_bytes: args.value_bytes,
                writers: args.writers.max(1),
                fsync: !args.no_fsync,
                load_seconds: args.seconds,
                syncer_args: args.syncer_arg.clone(),
            },
            binaries,
            load_for: Duration::from_secs(args.seconds),
        })
    }

    /// Starts a primary, and a standby with `members` members. The standby is seeded unless the
    /// tool is make-mirror.
    pub(crate) async fn pair(
        &self,
        kind: Kind,
        log: Log,
        members: usize,
    ) -> Result<(Cluster, Cluster)> {
        let secure = |builder: ClusterBuilder| match kind == Kind::Secured {
            true => builder.secured(Login::Certificates),
            false => builder,
        };
        let standby = secure(self.standby().members(members));
        let (primary, mut standby) = clusters(secure(self.primary(log)), standby).await?;
        if kind != Kind::Mirror {
            primary.client().await?.put("probe/seed", "", None).await?;
            let watch = (kind == Kind::Watch).then_some("--source=watch");
            seed(&primary, &mut standby, watch.as_slice()).await?;
        }
        Ok((primary, standby))
    }

    pub(crate) async fn write(
        &self,
        cluster: &Cluster,
        prefix: &'static str,
        until: Until,
    ) -> Result<Written> {
        let writers = self.conditions.writers;
        let bytes = self.conditions.value_bytes;
        load::write(&cluster.client_endpoints(), prefix, writers, bytes, until).await
    }

    pub(crate) fn primary(&self, log: Log) -> ClusterBuilder {
        let builder = self.standby().members(self.conditions.primary_members);
        let kept = match log {
            Log::Default => return builder,
            Log::Whole => LOG_ENTRIES,
            Log::Compacted => 1_000,
        };
        match self.version == Version::V3_4 {
            true => builder.snapshot_count(kept),
            false => builder.snapshot_count(kept).catch_up_entries(kept),
        }
    }

    pub(crate) fn standby(&self) -> ClusterBuilder {
        let mut builder = Cluster::builder(self.version).log_level("warn").extra_args(QUOTA);
        if self.conditions.fsync {
            builder = builder.with_fsync();
        }
        builder
    }
}
