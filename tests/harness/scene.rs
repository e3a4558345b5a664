//! A primary with auth that is at work, its standby, the program between them, and an observer: for
//! whatever may be done to a primary.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::attach::{attach_within, primary_args};
use super::cluster::{Cluster, ClusterBuilder};
use super::command::command;
use super::compare::assert_same_leases;
use super::load::Load;
use super::observer::{Observer, Seen};
use super::poll::eventually;
use super::security::Login;
use super::syncer::Syncer;

const BEGUN_WITHIN: Duration = Duration::from_secs(60);
const SETTLED_WITHIN: Duration = Duration::from_secs(90);

#[derive(Debug)]
pub struct Scene {
    pub primary: Cluster,
    pub standby: Cluster,
    pub syncer: Syncer,
    pub observer: Observer,
    load: Option<Load>,
}

/// How it came out, in the end with both sides equal.
#[derive(Debug)]
pub enum End {
    Equal(Seen),
    /// The stream had halted, or the process had ended, and what it said was done.
    Halted(String, Seen),
}

impl Scene {
    /// Starts everything, and waits until the standby is in sync.
    ///
    /// # Errors
    /// If it is not after a minute.
    pub async fn begin(
        primary: ClusterBuilder,
        standby: ClusterBuilder,
        args: &[&str],
    ) -> Result<Self> {
        let start = |builder: ClusterBuilder| {
            let builder = builder.no_fsync().secured(Login::Certificates);
            builder.start()
        };
        let (primary, standby) = tokio::try_join!(start(primary), start(standby))?;
        Load::prepare(&primary).await?;
        let builder = Syncer::builder(&primary, &standby)?
            .args(primary_args(&primary)?)
            // These tests ask for much of a machine, and not about the lock.
            .args(["--lock-ttl=1m"])
            .args(args.iter().copied());
        let (syncer, _) = Box::pin(attach_within(&primary, builder, BEGUN_WITHIN)).await?;
        let observer = Observer::start(&primary, &standby, &syncer);
        let load = Some(Load::start(&primary).await?);
        let mut scene = Self {
            primary,
            standby,
            syncer,
            observer,
            load,
        };
        scene.wait_in_sync().await?;
        Ok(scene)
    }

    /// Waits until the program says so.
    ///
    /// # Errors
    /// If it does not within a minute and a half.
    pub async fn wait_in_sync(&mut self) -> Result<()> {
        let in_sync = |status: &serde_json::Value| status["not_in_sync"].is_null();
        let waiting = self.syncer.wait_status("in sync", SETTLED_WITHIN, in_sync);
        waiting.await.map(drop)
    }

    /// Writes nothing any more.
    pub fn rest(&mut self) {
        self.load = None;
    }

    /// Writes again, to the members that there are now.
    ///
    /// # Errors
    /// If no client can be made.
    pub async fn work(&mut self) -> Result<()> {
        self.observer.follow(&self.primary);
        self.load = Some(Load::start(&self.primary).await?);
        Ok(())
    }

    /// Ends the process, so that entries wait.
    ///
    /// # Errors
    /// If it does not end by itself within 20 seconds.
    pub async fn leave(&mut self) -> Result<()> {
        self.syncer.terminate()?;
        self.syncer.wait_exit(Duration::from_secs(20)).await?;
        Ok(())
    }

    /// Adds the learner again if the primary does not have it any more, and starts the process.
    ///
    /// # Errors
    /// If the primary refuses.
    pub async fn add_again(&mut self) -> Result<()> {
        let url = self.syncer.peer_url();
        let members = self.primary.member_list().await?;
        if !members.iter().any(|m| m.peer_urls().contains(&url)) {
            self.primary.add_learner(&url).await?;
        }
        self.syncer.respawn()
    }

    /// Waits until both sides are equal, users and leases too. If the stream halts instead, does what
    /// it says first.
    ///
    /// # Errors
    /// If they are not, a halt names no remedy, or the observer saw a standby that was in sync and
    /// different.
    pub async fn end(mut self) -> Result<End> {
        self.rest();
        self.observer.follow(&self.primary);
        let halted = match Box::pin(self.settle()).await? {
            None => None,
            Some(reason) => {
                Box::pin(self.obey(&reason))
                    .await
                    .with_context(|| reason.clone())?;
                Some(reason)
            }
        };
        let seen = self.observer.finish().await;
        let seen = seen.with_context(|| self.syncer.log().unwrap_or_default())?;
        Ok(match halted {
            None => End::Equal(seen),
            Some(reason) => End::Halted(reason, seen),
        })
    }

    /// Why it has halted or ended; none if both sides are equal.
    async fn settle(&mut self) -> Result<Option<String>> {
        let (primary, standby) = (&self.primary, &self.standby);
        let syncer = &mut self.syncer;
        let settled = eventually("equal or halted", SETTLED_WITHIN, async || {
            if syncer.exit_status()?.is_some() {
                let log = syncer.log()?;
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
            let args: Vec<&str> = args.iter().map(String::as_str).collect();
            let checked = command("check", standby, &args).await?;
            ensure!(checked.status.success(), "{checked:?}");
            assert_same_leases(primary, standby).await?;
            Ok(None)
        });
        let settled = settled.await;
        settled.with_context(|| self.syncer.log().unwrap_or_default())
    }

    /// Does what a halt says.
    async fn obey(&mut self, reason: &str) -> Result<()> {
        self.syncer.kill()?;
        let is_resync = reason.contains("`etcd-syncer resync");
        if is_resync {
            let output = command("resync", &self.standby, &[]).await?;
            ensure!(output.status.success(), "{output:?}");
        }
        if is_resync || reason.contains("remove") {
            // The one that `resync` names if the leader is to send a snapshot at once.
            let url = self.syncer.peer_url();
            let members = self.primary.member_list().await?;
            let ours = members.iter().find(|m| m.peer_urls().contains(&url));
            if let Some(learner) = ours {
                self.primary.remove_member(learner.id()).await?;
            }
        } else if !reason.contains("member add") && !reason.contains("start it") {
            bail!("no remedy");
        }
        self.add_again().await?;
        match Box::pin(self.settle()).await? {
            None => Ok(()),
            Some(again) => bail!("it halts again: {again}"),
        }
    }
}
