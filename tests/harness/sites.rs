//! A production-like setup for switchover and failover tests: two three-member clusters with TLS
//! and auth, etcd-syncer between them, and HAProxy in front.

use std::sync::Arc;

use anyhow::{Context, Result};
use serde_json::Value;

use super::binaries::Version;
use super::certificates::Authority;
use super::cluster::Cluster;
use super::haproxy::Haproxy;
use super::poll::PATIENCE;
use super::secured_cluster::Login;
use super::start_replication::{attach_within, primary_args, seed, wait_in_sync};
use super::subcommand::report;
use super::syncer::Syncer;
use super::test_dir::TestDir;

/// `primary` and `standby` are swapped by [`Sites::reverse_direction`], not when the standby is promoted.
#[derive(Debug)]
pub struct Sites {
    pub haproxy: Haproxy,
    pub syncer: Syncer,
    /// The stopped instance for the opposite direction, once that direction has been used.
    reverse: Option<Syncer>,
    pub primary: Cluster,
    pub standby: Cluster,
}

async fn attach(primary: &Cluster, standby: &Cluster) -> Result<Syncer> {
    let builder = Syncer::builder(primary, standby)?
        .args(primary_args(primary)?)
        .args(standby.ordered_args()?);
    Ok(attach_within(primary, builder, PATIENCE).await?.0)
}

impl Sites {
    /// Returns once the seeded standby is in sync and HAProxy routes to the primary.
    pub async fn start(version: Version, etcd_args: &[&str]) -> Result<Self> {
        let ca = Arc::new(Authority::new("CA of both clusters")?);
        let cluster = || {
            Cluster::builder(version)
                .members(3)
                .secured(Login::Certificates)
                .signed_by(&ca)
                .extra_args(etcd_args.iter().copied())
                .start()
        };
        let (primary, mut standby) = tokio::try_join!(cluster(), cluster())?;
        let mut haproxy = Haproxy::configure(&primary, &standby).await?;
        primary.client_of(0).await?.put("first", "", None).await?;
        seed(&primary, &mut standby, &[]).await?;
        let mut syncer = Box::pin(attach(&primary, &standby)).await?;
        haproxy.restart()?;
        wait_in_sync(&mut syncer, &primary).await?;
        haproxy.wait_for(&primary).await?;
        Ok(Self { haproxy, syncer, reverse: None, primary, standby })
    }

    /// The flags for `switch` and `promote`.
    pub fn args(&self) -> Result<Vec<String>> {
        let yes = vec!["--yes".to_owned()];
        let ordered = self.standby.ordered_args()?;
        Ok([yes, primary_args(&self.primary)?, ordered].concat())
    }

    /// Runs `switch` or `promote`, which must succeed, and returns its report.
    pub async fn run(&self, subcommand: &str, args: &[&str]) -> Result<Value> {
        let usual = self.args()?;
        let usual = Vec::from_iter(usual.iter().map(String::as_str));
        let done = report(subcommand, &self.standby, &[args, &usual].concat()).await;
        done.with_context(|| self.syncer.log().unwrap_or_default())
    }

    /// Makes the old primary the standby of the promoted cluster, and waits until it is in sync.
    pub async fn reverse_direction(&mut self) -> Result<()> {
        std::mem::swap(&mut self.primary, &mut self.standby);
        let directory = TestDir::new("back")?;
        let dir = format!("--dir={}", directory.path().display());
        self.run("switch", &["--back", &dir]).await?;
        self.syncer.kill()?;
        let next = match self.reverse.take() {
            Some(mut syncer) => syncer.respawn().map(|()| syncer)?,
            None => Box::pin(attach(&self.primary, &self.standby)).await?,
        };
        self.reverse = Some(std::mem::replace(&mut self.syncer, next));
        wait_in_sync(&mut self.syncer, &self.primary).await?;
        Ok(())
    }
}

impl Cluster {
    /// Kills every member.
    pub fn kill_all(&mut self) -> Result<()> {
        (0..self.size()).try_for_each(|i| self.kill(i))
    }

    /// Starts every member after [`Cluster::kill_all`], and waits until they respond.
    pub async fn restart_all(&mut self) -> Result<()> {
        (0..self.size()).try_for_each(|i| self.spawn(i))?;
        self.wait_ready().await
    }
}
