//! Puts the program between two clusters.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::cluster::Cluster;
use super::command::STREAM;
use super::folder::Folder;
use super::source::Source;
use super::syncer::{Syncer, SyncerBuilder};

const BEGUN_WITHIN: Duration = Duration::from_secs(30);

/// Adds the learner to the primary, starts the program with `args` and waits until the stream has
/// begun.
///
/// # Errors
/// If it has not after 30 seconds.
pub async fn attach(primary: &Cluster, standby: &Cluster, args: &[&str]) -> Result<Syncer> {
    let builder = Syncer::builder(primary, standby)?.args(args.iter().copied());
    let (syncer, _) = attach_within(primary, builder, BEGUN_WITHIN).await?;
    Ok(syncer)
}

/// The same with a standby that is restored from what `seed` makes of the primary, and so has its
/// revisions.
///
/// # Errors
/// If it can't be restored, or the stream has not begun after 30 seconds.
pub async fn attach_seeded(primary: &Cluster, standby: &mut Cluster) -> Result<Syncer> {
    let args: &[&str] = match Source::chosen() {
        Source::Raft => &[],
        Source::Watch => &["--source=watch"],
    };
    seed(primary, standby, args).await?;
    attach(primary, standby, &[]).await
}

/// The options that lead to the client URLs of this primary; a password goes by the environment.
pub fn primary_args(primary: &Cluster) -> Result<Vec<String>> {
    let urls = primary.client_endpoints().join(",");
    let mut args = vec![format!("--primary-endpoints={urls}")];
    if let Some(security) = primary.security() {
        args.extend(security.primary_args()?);
    }
    Ok(args)
}

impl Cluster {
    /// The options for ordered writes to this standby.
    pub fn ordered_args(&self) -> Result<Vec<String>> {
        self.ordered_args_via(&self.peer_urls())
    }

    /// The same through other URLs, such as those of proxies.
    pub fn ordered_args_via(&self, urls: &[String]) -> Result<Vec<String>> {
        let mut args = vec![format!("--standby-peer-urls={}", urls.join(","))];
        if let Some(security) = self.security() {
            args.extend(security.standby_peer_args()?);
        }
        Ok(args)
    }
}

/// Restores the standby from the file that `seed` writes with these arguments.
pub async fn seed(primary: &Cluster, standby: &mut Cluster, args: &[&str]) -> Result<()> {
    let folder = Folder::new("seed")?;
    let file = folder.path().join("seed.db");
    let mut seed = tokio::process::Command::new(super::syncer::binary());
    seed.args(["seed", "--stream", STREAM])
        .arg(&file)
        .args(args)
        .args(primary_args(primary)?);
    if let Some(security) = primary.security() {
        let password = security.password();
        seed.envs(password.map(|word| ("ETCD_SYNCER_PRIMARY_PASSWORD", word)));
    }
    let output = seed.kill_on_drop(true).output().await;
    let output = output.context("run etcd-syncer seed")?;
    ensure!(output.status.success(), "{output:?}");
    // It has the primary's users, and asks nobody for a password.
    standby.remember_access(false)?;
    standby.restore(&file).await?;
    if standby.security().is_some() {
        standby.client().await?.auth_client().auth_enable().await?;
        standby.remember_access(true)?;
    }
    Ok(())
}

/// The same as [`attach`] for any program, and for any time; also says how long it took from its start.
///
/// # Errors
/// If the stream has not begun in time.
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
        .wait_status("the stream to begin", within, |status| {
            status["phase"] == "streaming" && status["raft"]["durable"].as_u64() > Some(0)
        })
        .await?;
    Ok((syncer, started.elapsed()))
}

/// The same with two replicas of the program: the first one streams, the other waits.
///
/// # Errors
/// If they do not after 30 seconds.
pub async fn attach_pair(
    primary: &Cluster,
    standby: &Cluster,
    args: &[&str],
) -> Result<[Syncer; 2]> {
    let both = [
        Syncer::builder(primary, standby)?,
        Syncer::builder(primary, standby)?,
    ];
    let both = both.map(|builder| builder.args(args.iter().copied()));
    attach_both(primary, both).await
}

/// The same with these two.
///
/// # Errors
/// If they do not after 30 seconds.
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

/// Waits until the program is in this phase.
///
/// # Errors
/// If it is not after 30 seconds.
pub async fn wait_phase(syncer: &mut Syncer, phase: &str) -> Result<()> {
    let what = format!("the phase is {phase}");
    let status = syncer.wait_status(&what, BEGUN_WITHIN, |status| status["phase"] == phase);
    status.await.map(drop)
}

/// Waits until the program is in sync at the primary's present revision; its status then.
pub async fn wait_in_sync(syncer: &mut Syncer, primary: &Cluster) -> Result<serde_json::Value> {
    let answer = primary.client().await?.get("any", None).await?;
    let revision = answer.header().map(|header| header.revision());
    let waiting = syncer.wait_status("in sync", 3 * BEGUN_WITHIN, |status| {
        status["not_in_sync"].is_null() && status["revision"]["primary"].as_i64() >= revision
    });
    waiting.await
}
