//! The two kinds of configuration file, and how an operator gives the same command with each.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use etcd_syncer_harness::Site::{self, Berlin, Paris};
use etcd_syncer_harness::{
    Cluster, Direction, Installation, Invocation, Login, NamedSites, STREAM, Source, Version,
    clusters,
};

use super::Move;

/// Two clusters and their instances. Paris logs in with a certificate, and Berlin with a password.
/// An argument `primary` is the site that the instance or the command replicates from.
pub(super) trait Setup: Sized {
    const STREAM: &str;
    /// The files in [`Setup::working_directory`] that no move has left there.
    const OWN_FILES: &[&str];

    /// Returns when Paris is replicated to Berlin.
    async fn start() -> Result<Self>;
    fn cluster(&self, site: Site) -> &Cluster;
    fn cluster_mut(&mut self, site: Site) -> &mut Cluster;
    fn working_directory(&self) -> PathBuf;
    fn commands(&self, primary: Site) -> Invocation<'_>;
    fn words(next: Move) -> String;

    /// Runs a move to its end.
    async fn complete(&mut self, next: Move) -> Result<()>;
    async fn stop_service(&mut self) -> Result<()>;
    fn start_service(&mut self) -> Result<()>;
    async fn wait_in_sync(&self, primary: Site) -> Result<()>;
}

impl Setup for NamedSites {
    const STREAM: &str = STREAM;
    const OWN_FILES: &[&str] = &["instance-0", "instance-0.yaml", "instance-0.log", "hooks"];

    async fn start() -> Result<Self> {
        let site = |login| Cluster::builder(Version::V3_6).secured(login);
        let both = clusters(site(Login::ProductionPrimary), site(Login::ProductionStandby)).await?;
        let mut sites = Self::configure(both, Source::Raft, "")?;
        sites.protect_paris().await?;
        Ok(sites)
    }

    fn cluster(&self, site: Site) -> &Cluster {
        &self[site]
    }

    fn cluster_mut(&mut self, site: Site) -> &mut Cluster {
        &mut self[site]
    }

    fn working_directory(&self) -> PathBuf {
        self.path("")
    }

    fn commands(&self, _: Site) -> Invocation<'_> {
        self.invocation()
    }

    fn words(next: Move) -> String {
        match next {
            // A rejoin after a failover restores keys whose revisions the site has passed.
            Move::Switchover(Paris) => format!("switch --yes --to {Paris} --accept-inexact-keys"),
            Move::Switchover(to) => format!("switch --yes --to {to}"),
            Move::Failover => format!("promote --yes --to {Berlin}"),
            Move::Rejoin(_) | Move::RejoinAfterFailover => {
                format!("rejoin --yes {}", next.standby())
            }
        }
    }

    /// The new primary's hook must run once, whether or not an interrupted command has run it.
    async fn complete(&mut self, next: Move) -> Result<()> {
        std::fs::write(self.path("hooks"), "")?;
        self.run(&Self::words(next)).await?;
        self.assert_hooks((!next.is_rejoin()).then_some(next.standby()).as_slice())
    }

    async fn stop_service(&mut self) -> Result<()> {
        self.kill_instance(0);
        Ok(())
    }

    fn start_service(&mut self) -> Result<()> {
        self.restart_instance(0)
    }

    async fn wait_in_sync(&self, primary: Site) -> Result<()> {
        self.wait_protected(primary).await?;
        let learners = [self.learners(primary).await?, self.learners(primary.other()).await?];
        ensure!(learners == [vec![1], vec![]], "only {primary} may have a learner: {learners:?}");
        Ok(())
    }
}

fn direction(primary: Site) -> Direction {
    match primary {
        Paris => Direction::Forward,
        Berlin => Direction::Reverse,
    }
}

impl Setup for Installation {
    const STREAM: &str = "default";
    const OWN_FILES: &[&str] =
        &["etcd-syncer.yaml", "standby-password", "reverse.yaml", "Forward", "Forward.log"];

    async fn start() -> Result<Self> {
        Self::production(Version::V3_6).await
    }

    fn cluster(&self, site: Site) -> &Cluster {
        self.primary(direction(site))
    }

    fn cluster_mut(&mut self, site: Site) -> &mut Cluster {
        match site {
            Paris => &mut self.a,
            Berlin => &mut self.b,
        }
    }

    fn working_directory(&self) -> PathBuf {
        self.directory().to_owned()
    }

    fn commands(&self, primary: Site) -> Invocation<'_> {
        self.invocation(direction(primary))
    }

    fn words(next: Move) -> String {
        assert!(!next.is_rejoin(), "a flat stream goes one way");
        if matches!(next, Move::Failover) { "promote --yes" } else { "switch --yes" }.to_owned()
    }

    async fn complete(&mut self, next: Move) -> Result<()> {
        self.commands(next.primary()).run(&Self::words(next)).await.map(drop)
    }

    async fn stop_service(&mut self) -> Result<()> {
        self.stop_instance(Direction::Forward).await
    }

    fn start_service(&mut self) -> Result<()> {
        self.start_instance(Direction::Forward)
    }

    async fn wait_in_sync(&self, primary: Site) -> Result<()> {
        self.wait_replicating(direction(primary)).await
    }
}
