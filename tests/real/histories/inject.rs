//! Injects entries into the WAL of a single member, including entries that no client can propose.
//! The member applies each of them as a non-proposer.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use etcd_syncer_base::etcd::pb::etcdpb::InternalRaftRequest as Request;
use etcd_syncer_harness::{Cluster, ClusterBuilder, PATIENCE, Version, eventually};
use etcd_syncer_model::pipeline::entry::Committed;
use prost::Message as _;

use crate::histories::bbolt::Database;
use crate::histories::member_contents::MemberContents;
use crate::histories::member_metrics::{Gauges, wait_cluster_version};
use crate::histories::wal::Log;

/// The entries that a member adds when it starts: an empty one for its term, and its attributes.
const STARTUP_ENTRIES: u64 = 2;

/// The minimum lease TTL under [`FLAGS`]: 1.5 election timeouts, rounded up.
pub(crate) const LEASE_TTL_MIN: i64 = 1;
const FLAGS: [&str; 2] = ["--heartbeat-interval=20", "--election-timeout=200"];

/// A member with short raft timers, whose database can be read as soon as it has stopped.
pub(crate) fn cluster_builder(version: Version) -> ClusterBuilder {
    let builder = Cluster::builder(version).log_level("error").extra_args(FLAGS);
    // 3.4 may exit before it has committed its last backend batch, so it commits every write.
    builder.extra_args((version == Version::V3_4).then_some("--backend-batch-limit=1"))
}

/// The result of injecting a log.
pub(crate) enum Outcome {
    Applied {
        log: Vec<Committed>,
        contents: Box<MemberContents>,
    },
    /// The member crashed. Contains the end of its output.
    Crashed(String),
}

pub(crate) struct Injector {
    cluster: Cluster,
    /// The files of a freshly started member.
    template: Vec<(PathBuf, Bytes)>,
    log: Log,
}

impl Injector {
    pub(crate) async fn start(version: Version) -> Result<Self> {
        Self::start_with(version, None).await
    }

    /// Like `start`. If `learner` is set, every log begins by adding a learner with that peer URL.
    pub(crate) async fn start_with(version: Version, learner: Option<&str>) -> Result<Self> {
        let builder = cluster_builder(version).snapshot_count(1_000_000);
        let mut cluster = builder.start().await?;
        // Otherwise every later start would add the entry that sets the version.
        wait_cluster_version(&cluster, version).await?;
        if let Some(url) = learner {
            cluster.add_learner(url).await?;
        }
        cluster.stop(0).await?;
        let dir = cluster.data_dir(0)?.to_owned();
        let log = Log::read(&dir)?;
        let database = Database::read(&dir.join("member/snap/db"))?;
        let wal = Bytes::from(std::fs::read(&log.file)?);
        let template = vec![
            (dir.join("member/snap/db"), database.trimmed()),
            (log.file.clone(), wal.slice(..usize::try_from(log.end)?)),
        ];
        Ok(Self { cluster, template, log })
    }

    pub(crate) fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    pub(crate) fn full_version(&self) -> Result<&str> {
        self.cluster.full_version(0)
    }

    /// The entries that every log begins with.
    pub(crate) fn head(&self) -> &[Committed] {
        &self.log.entries
    }

    /// Injects the entries into a fresh member, and stops it once it has applied them.
    pub(crate) async fn apply(&mut self, requests: &[Request]) -> Result<Outcome> {
        self.apply_and_compact(requests, 0).await
    }

    /// Like `apply`, but first waits for this many compactions, which run in the background.
    pub(crate) async fn apply_and_compact(
        &mut self,
        requests: &[Request],
        compactions: i64,
    ) -> Result<Outcome> {
        if let Err(crash) = self.serve(requests).await? {
            return Ok(Outcome::Crashed(crash));
        }
        if compactions > 0 {
            eventually("the compactions finish", PATIENCE, async || {
                let gauges = Gauges::of(&self.cluster, 0).await?;
                ensure!(gauges.compactions >= compactions, "{gauges:?}");
                Ok(())
            })
            .await?;
        }
        let dir = self.stop().await?;
        let log = Log::read(&dir)?.entries;
        let contents = Box::new(MemberContents::of_database(&dir)?);
        Ok(Outcome::Applied { log, contents })
    }

    /// Injects the entries into a fresh member and leaves it running. Returns the last applied
    /// index, or the member's output if it crashed.
    pub(crate) async fn serve(&mut self, requests: &[Request]) -> Result<Result<u64, String>> {
        let dir = self.cluster.data_dir(0)?.to_owned();
        std::fs::remove_dir_all(&dir)?;
        for (path, bytes) in &self.template {
            std::fs::create_dir_all(path.parent().context("no parent directory")?)?;
            std::fs::write(path, bytes)?;
        }
        let mut log = self.log.clone();
        log.append(requests.iter().map(|request| request.encode_to_vec().into()))?;
        self.cluster.spawn(0)?;
        let last = log.last() + STARTUP_ENTRIES;
        let crash = self.wait_applied(last).await?;
        Ok(crash.map_or(Ok(last), Err))
    }

    /// Stops the member and returns its data directory.
    pub(crate) async fn stop(&mut self) -> Result<PathBuf> {
        self.cluster.stop(0).await?;
        Ok(self.cluster.data_dir(0)?.to_owned())
    }

    async fn wait_applied(&mut self, index: u64) -> Result<Option<String>> {
        let started = Instant::now();
        while started.elapsed() < PATIENCE {
            tokio::time::sleep(Duration::from_millis(20)).await;
            if !self.cluster.is_running(0)? {
                let crash = self.cluster.process(0)?.log_excerpt();
                self.cluster.kill(0)?;
                return Ok(Some(crash));
            }
            let Ok(gauges) = Gauges::of(&self.cluster, 0).await else {
                continue;
            };
            ensure!(gauges.applied <= index, "more entries than expected: {gauges:?}");
            if gauges.applied == index {
                return Ok(None);
            }
        }
        let end = self.cluster.process(0)?.log_excerpt();
        self.cluster.kill(0)?;
        bail!("entry {index} is not applied after {PATIENCE:?}:\n{end}")
    }
}
