//! A complete setup for tests that change or disrupt the primary: a secured primary under load, its
//! standby, etcd-syncer, and an `Observer`.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::auth_load::Load;
use super::cluster::Cluster;
use super::cluster_builder::ClusterBuilder;
use super::compare::assert_same_leases;
use super::observer::{Observations, Observer};
use super::pair::as_strs;
use super::poll::{PATIENCE, eventually};
use super::secured_cluster::Login;
use super::start_replication::{attach_within, primary_args};
use super::subcommand::{command, run_resync};
use super::syncer::Syncer;

const SETTLED_WITHIN: Duration = Duration::from_secs(90);

#[derive(Debug)]
pub struct Scene {
    pub primary: Cluster,
    pub standby: Cluster,
    pub syncer: Syncer,
    pub observer: Observer,
    load: Option<Load>,
}

/// The outcome of a test. In both cases the clusters are equal at the end.
#[derive(Debug)]
pub enum SceneOutcome {
    Equal(Observations),
    /// The stream halted or the instance exited with this message, and the suggested remedy worked.
    Halted(String, Observations),
}

impl Scene {
    /// Starts all processes and waits until the standby is in sync.
    pub async fn begin(
        primary: ClusterBuilder,
        standby: ClusterBuilder,
        args: &[&str],
    ) -> Result<Self> {
        let start = |builder: ClusterBuilder| {
            let builder = builder.secured(Login::Certificates);
            builder.start()
        };
        let (primary, standby) = tokio::try_join!(start(primary), start(standby))?;
        Load::prepare(&primary).await?;
        let builder = Syncer::builder(&primary, &standby)?
            .args(primary_args(&primary)?)
            // These tests load the machine heavily, and the lock is not under test.
            .args(["--lock-ttl=1m"])
            .args(args.iter().copied());
        let (syncer, _) = Box::pin(attach_within(&primary, builder, PATIENCE)).await?;
        let observer = Observer::start(&primary, &standby, &syncer);
        let load = Some(Load::start(&primary).await?);
        let mut scene = Self { primary, standby, syncer, observer, load };
        scene.wait_in_sync().await?;
        Ok(scene)
    }

    /// Waits up to 90 seconds until the instance reports "in sync".
    pub async fn wait_in_sync(&mut self) -> Result<()> {
        let in_sync = |status: &serde_json::Value| status["not_in_sync"].is_null();
        let waiting = self.syncer.wait_status("in sync", SETTLED_WITHIN, in_sync);
        waiting.await.map(drop)
    }

    /// Stops the load.
    pub fn stop_load(&mut self) {
        self.load = None;
    }

    /// Restarts the load on the primary's current members.
    pub async fn start_load(&mut self) -> Result<()> {
        self.observer.follow(&self.primary);
        self.load = Some(Load::start(&self.primary).await?);
        Ok(())
    }

    /// Stops the instance with SIGTERM, so that a backlog builds up.
    pub async fn stop_instance(&mut self) -> Result<()> {
        self.syncer.terminate()?;
        self.syncer.wait_exit(Duration::from_secs(20)).await?;
        Ok(())
    }

    /// Adds the learner again if it is no longer a member of the primary, and restarts the
    /// instance.
    pub async fn readd_learner_and_restart(&mut self) -> Result<()> {
        let url = self.syncer.peer_url();
        let members = self.primary.member_list().await?;
        if !members.iter().any(|m| m.peer_urls().contains(&url)) {
            self.primary.add_learner(&url).await?;
        }
        self.syncer.respawn()
    }

    /// Waits until both clusters are equal, including users and leases. If the stream halts
    /// instead, applies the remedy that the halt suggests, and waits again.
    ///
    /// # Errors
    /// If the clusters do not become equal, a halt suggests no remedy, or the observer saw "in
    /// sync" while the standby differed.
    pub async fn end(mut self) -> Result<SceneOutcome> {
        self.stop_load();
        self.observer.follow(&self.primary);
        let halted = match Box::pin(self.settle()).await? {
            None => None,
            Some(reason) => {
                Box::pin(self.apply_remedy(&reason)).await.with_context(|| reason.clone())?;
                Some(reason)
            }
        };
        let seen = self.observer.finish().await;
        let seen = seen.with_context(|| self.syncer.log().unwrap_or_default())?;
        Ok(match halted {
            None => SceneOutcome::Equal(seen),
            Some(reason) => SceneOutcome::Halted(reason, seen),
        })
    }

    /// Waits until the clusters are equal (`None`), or returns why the stream halted or the
    /// instance exited.
    async fn settle(&mut self) -> Result<Option<String>> {
        let primary = &self.primary;
        let standby = &self.standby;
        let syncer = &mut self.syncer;
        let settled = eventually("equal or halted", SETTLED_WITHIN, async || {
            if syncer.exit_status()?.is_some() {
                let log = syncer.log()?.replace("\n  hint: ", "; hint: ");
                let last = log.lines().last().unwrap_or_default();
                return Ok(Some(last.to_owned()));
            }
            let status = syncer.status().await?;
            if let Some(reason) = status["halted"]["reason"].as_str() {
                return Ok(Some(reason.to_owned()));
            }
            let why = &status["not_in_sync"];
            ensure!(why.is_null(), "not in sync: {why}");
            let args = primary_args(primary)?;
            command("check", standby, &as_strs(&args)).await?.assert_success()?;
            assert_same_leases(primary, standby).await?;
            Ok(None)
        });
        let settled = settled.await;
        settled.with_context(|| self.syncer.log().unwrap_or_default())
    }

    /// Applies the remedy that the halt message suggests.
    async fn apply_remedy(&mut self, reason: &str) -> Result<()> {
        self.syncer.kill()?;
        let is_resync = reason.contains("`etcd-syncer resync");
        if is_resync {
            run_resync(&self.standby).await?.assert_success()?;
        }
        if is_resync || reason.contains("remove") {
            // `resync` suggests re-adding the learner, so that the leader sends a snapshot
            // immediately.
            let url = self.syncer.peer_url();
            let members = self.primary.member_list().await?;
            let learner = members.iter().find(|m| m.peer_urls().contains(&url));
            if let Some(learner) = learner {
                self.primary.remove_member(learner.id()).await?;
            }
        } else if !reason.contains("member add") && !reason.contains("start etcd-syncer again") {
            bail!("no remedy");
        }
        self.readd_learner_and_restart().await?;
        match Box::pin(self.settle()).await? {
            None => Ok(()),
            Some(again) => bail!("the stream halted again: {again}"),
        }
    }
}
