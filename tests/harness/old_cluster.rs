//! Makes a test `Cluster` look as if it had run for years.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use etcd_client::CompactionOptions;
use tokio::process::Command;

use super::cluster::Cluster;
use super::command_output::Capture as _;
use super::poll::{PATIENCE, eventually};
use super::repository::repository;

/// Above 2^32.
const OLD_REVISION: i64 = 5_000_000_000;
const OLD_INDEX: u64 = 1_050_000;
/// Only progress has a deadline, because the time for all entries depends on the machine's load.
const PROGRESS_MIN: u64 = 10_000;

impl Cluster {
    /// Gives the cluster a revision above 2^32, a compacted history, and a raft index above a
    /// million. Its members restart.
    pub async fn make_old(&mut self) -> Result<()> {
        Box::pin(self.bump_revision(OLD_REVISION)).await?;
        Box::pin(self.raise_index_to(OLD_INDEX)).await
    }

    /// Commits empty entries until the raft index is at least `target`.
    pub async fn raise_index_to(&mut self, target: u64) -> Result<()> {
        let mut index = 0;
        while index < target {
            let goal = target.min(index + PROGRESS_MIN);
            index = Box::pin(self.raise_index(goal, target)).await?;
        }
        // A read can overtake proposals that are not committed yet, but a write cannot. etcd
        // rejects writes while many entries wait to be applied.
        let writing = eventually("all entries are applied", PATIENCE, async || {
            Ok(self.client_of(0).await?.put("first", "", None).await?)
        });
        Box::pin(writing).await?;
        self.wait_ready().await
    }

    /// Proposes entries until the raft index has reached `goal`, and returns the index.
    async fn raise_index(&self, goal: u64, target: u64) -> Result<u64> {
        eventually("the raft index rises", PATIENCE, async || {
            // After this read, the member has applied the earlier proposals.
            self.client_of(0).await?.get("any", None).await?;
            let index = self.status(0).await?.raft_applied_index();
            if index < target {
                self.propose_empty_entries().await?;
            }
            ensure!(index >= goal, "the index is {index}");
            Ok(index)
        })
        .await
    }

    /// Gives the cluster a revision above `by`, and a compacted history. Its members restart.
    pub async fn bump_revision(&mut self, by: i64) -> Result<()> {
        let saved = self.directory.path().join("young.db");
        let mut client = self.client().await?;
        let first = client.put("first", "", None).await?;
        let revision = first.header().context("no header")?.revision();
        let options = CompactionOptions::new().with_physical();
        client.compact(revision, Some(options)).await?;
        self.save(0, &saved).await?;
        self.kill_all()?;
        if self.binaries()?.etcdutl.is_some() {
            let bump = format!("--bump-revision={by}");
            self.restore_with(&saved, &[&bump, "--mark-compacted"]).await?;
        } else {
            raise_compact_revision(&saved, by)?;
            self.restore_with(&saved, &["--skip-hash-check"]).await?;
        }
        let written = self.client().await?.put("first", "", None).await?;
        ensure!(written.header().context("no header")?.revision() > by);
        Ok(())
    }

    async fn propose_empty_entries(&self) -> Result<()> {
        super::tools::require(&["curl"])?;
        let mut script = Command::new(repository().join("tests/tools/etcd/raise-index.sh"));
        script
            .arg(self.member(0)?.peer_url())
            .arg(self.cluster_id().await?.to_string())
            .arg(self.member_id(0)?.to_string());
        if let Some(security) = self.security() {
            let files = security.issue("proposer")?;
            script.args(["--cacert", &security.ca_file()]);
            script.arg("--cert").arg(files.cert);
            script.arg("--key").arg(files.key);
        }
        script.capture().await?.assert_success()
    }
}

/// For etcd 3.4, whose early patches have no `--bump-revision`. A member resumes at its compact
/// revision if that is higher than any key's. In a bbolt page, each value follows its key.
fn raise_compact_revision(database: &Path, revision: i64) -> Result<()> {
    let mut bytes = std::fs::read(database)?;
    for key in [&b"scheduledCompactRev"[..], b"finishedCompactRev"] {
        for end in 0..bytes.len() {
            if bytes[..end].ends_with(key) {
                bytes[end..end + 8].copy_from_slice(&revision.to_be_bytes());
            }
        }
    }
    Ok(std::fs::write(database, bytes)?)
}
