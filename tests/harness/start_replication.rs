//! Starts etcd-syncer between two test clusters, with or without a seeded standby, and waits for
//! replication to start.

use std::time::{Duration, Instant};

use anyhow::Result;

use super::cluster::Cluster;
use super::command_output::Capture as _;
use super::poll::PATIENCE;
use super::source::Source;
use super::subcommand::STREAM;
use super::syncer::{Syncer, SyncerBuilder};
use super::test_dir::TestDir;

const PROGRESS_EVERY: Duration = Duration::from_millis(20);

/// Adds the learner to the primary, starts etcd-syncer with `args`, and waits until it is
/// streaming.
pub async fn attach(primary: &Cluster, standby: &Cluster, args: &[&str]) -> Result<Syncer> {
    let builder = Syncer::builder(primary, standby)?.args(args.iter().copied());
    let (syncer, _) = attach_within(primary, builder, PATIENCE).await?;
    Ok(syncer)
}

/// Like [`attach`], but first restores the standby from a `seed` file, so that the standby is
/// aligned.
pub async fn attach_seeded(primary: &Cluster, standby: &mut Cluster) -> Result<Syncer> {
    seed(primary, standby, Source::chosen().seed_args()).await?;
    attach(primary, standby, &[]).await
}

/// The flags for connecting to the primary's client API. A password must be passed in the
/// environment.
pub fn primary_args(primary: &Cluster) -> Result<Vec<String>> {
    let urls = primary.endpoints();
    let mut args = vec![format!("--primary-endpoints={urls}")];
    if let Some(security) = primary.security() {
        args.extend(security.primary_args()?);
    }
    Ok(args)
}

impl Cluster {
    /// The flags for ordered writes to this standby's peer ports.
    pub fn ordered_args(&self) -> Result<Vec<String>> {
        self.ordered_args_via(&self.peer_urls())
    }

    /// Like `ordered_args`, but through other URLs, such as those of proxies.
    pub fn ordered_args_via(&self, urls: &[String]) -> Result<Vec<String>> {
        let mut args = vec![format!("--standby-peer-urls={}", urls.join(","))];
        if let Some(security) = self.security() {
            args.extend(security.standby_peer_args()?);
        }
        Ok(args)
    }
}

/// Runs `etcd-syncer seed` with `args` and restores the standby from the resulting file.
pub async fn seed(primary: &Cluster, standby: &mut Cluster, args: &[&str]) -> Result<()> {
    let directory = TestDir::new("seed")?;
    let file = directory.path().join("seed.db");
    let mut seed = tokio::process::Command::new(super::binary_under_test::binary());
    seed.args(["seed", "--stream", STREAM]).arg(&file).args(args).args(primary_args(primary)?);
    if let Some(security) = primary.security() {
        let password = security.password();
        seed.envs(password.map(|word| ("ETCD_SYNCER_PRIMARY_PASSWORD", word)));
    }
    if let Some(security) = standby.security() {
        seed.envs(security.standby_login()?);
    }
    seed.kill_on_drop(true).capture().await?.assert_success()?;
    standby.remember_access(primary.security().is_some())?;
    standby.restore(&file).await
}

/// Like [`attach`], with a custom builder and timeout. Also returns the time from the start of the
/// process until it was streaming.
pub async fn attach_within(
    primary: &Cluster,
    builder: SyncerBuilder,
    within: Duration,
) -> Result<(Syncer, Duration)> {
    if builder.source == Source::Raft {
        primary.add_learner(&builder.peer_url()).await?;
    }
    let started = Instant::now();
    let mut syncer = builder.spawn()?;
    syncer
        .wait_status("the instance is streaming", within, |status| {
            status["phase"] == "streaming" && status["raft"]["durable"].as_u64() > Some(0)
        })
        .await?;
    Ok((syncer, started.elapsed()))
}

/// Like [`attach`], with two instances: the first is active and the second waits for the lock.
pub async fn attach_pair(
    primary: &Cluster,
    standby: &Cluster,
    args: &[&str],
) -> Result<[Syncer; 2]> {
    let both = [Syncer::builder(primary, standby)?, Syncer::builder(primary, standby)?];
    let both = both.map(|builder| builder.args(args.iter().copied()));
    attach_both(primary, both).await
}

/// Like `attach_pair`, with custom builders.
pub async fn attach_both(primary: &Cluster, both: [SyncerBuilder; 2]) -> Result<[Syncer; 2]> {
    let [first, second] = both;
    let urls = [first.peer_url(), second.peer_url()].join(",");
    if first.source == Source::Raft {
        primary.add_learner(&urls).await?;
    }
    let mut first = first.spawn()?;
    wait_phase(&mut first, "streaming").await?;
    let mut second = second.spawn()?;
    wait_phase(&mut second, "waiting").await?;
    Ok([first, second])
}

/// Waits until the instance reports this phase.
pub async fn wait_phase(syncer: &mut Syncer, phase: &str) -> Result<()> {
    let what = format!("the phase is {phase}");
    let status = syncer.wait_status(&what, PATIENCE, |status| status["phase"] == phase);
    status.await.map(drop)
}

/// Waits until the instance is in sync at the primary's current revision, and returns its status.
/// The deadline detects a hang, so it starts again whenever the backlog has shrunk.
pub async fn wait_in_sync(syncer: &mut Syncer, primary: &Cluster) -> Result<serde_json::Value> {
    let response = primary.client().await?.get("any", None).await?;
    let revision = response.header().map(|header| header.revision());
    let replicated = |status: &serde_json::Value| status["revision"]["primary"].as_i64();
    let is_done = |status: &serde_json::Value| {
        status["not_in_sync"].is_null() && replicated(status) >= revision
    };
    let mut reached = None;
    loop {
        let has_advanced = |status: &_| reached < revision && replicated(status) > reached;
        let accepts = |status: &_| is_done(status) || has_advanced(status);
        let status = syncer.wait_status("in sync", PATIENCE, accepts).await?;
        if is_done(&status) {
            return Ok(status);
        }
        reached = replicated(&status);
        tokio::time::sleep(PROGRESS_EVERY).await;
    }
}
