//! What all phases share.

use std::time::Duration;

use anyhow::Result;

use crate::args::Args;
use crate::figures::Conditions;
use crate::harness::{Binaries, Cluster, ClusterBuilder, Login, Version, seed};
use crate::load::{self, Until, Written};
use crate::tool::Kind;

/// More entries than any phase makes.
const LOG_ENTRIES: u64 = 100_000_000;
/// More than a million keys need.
const QUOTA: [&str; 2] = ["--quota-backend-bytes", "8589934592"];

/// How much of its log a primary keeps.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Log {
    /// All, but from 3.6 on the first entry.
    Whole,
    /// As much as etcd does by default.
    Default,
    /// So little that a learner needs a snapshot.
    Cut,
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

    /// A new primary, and a standby of so many members that is seeded from it for etcd-syncer.
    pub(crate) async fn pair(
        &self,
        kind: Kind,
        log: Log,
        members: usize,
    ) -> Result<(Cluster, Cluster)> {
        let start = |builder: ClusterBuilder| match kind == Kind::Secured {
            true => builder.secured(Login::Certificates).start(),
            false => builder.start(),
        };
        let starting = (self.primary(log), self.standby().members(members));
        let (primary, mut standby) = tokio::try_join!(start(starting.0), start(starting.1))?;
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
        let (writers, bytes) = (self.conditions.writers, self.conditions.value_bytes);
        load::write(&cluster.client_endpoints(), prefix, writers, bytes, until).await
    }

    /// A new primary.
    pub(crate) fn primary(&self, log: Log) -> ClusterBuilder {
        let builder = self.standby().members(self.conditions.primary_members);
        let builder = builder.extra_args(["--strict-reconfig-check=false"]);
        let kept = match log {
            Log::Default => return builder,
            Log::Whole => LOG_ENTRIES,
            Log::Cut => 1_000,
        };
        match self.version == Version::V3_4 {
            true => builder.snapshot_count(kept),
            false => builder.snapshot_count(kept).catch_up_entries(kept),
        }
    }

    /// A new standby.
    pub(crate) fn standby(&self) -> ClusterBuilder {
        let mut builder = Cluster::builder(self.version)
            .log_level("warn")
            .extra_args(QUOTA);
        if !self.conditions.fsync {
            builder = builder.no_fsync();
        }
        builder
    }
}
