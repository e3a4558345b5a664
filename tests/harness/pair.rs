//! The usual fixture: a primary, a standby, and an instance of etcd-syncer between them.

use anyhow::{Context, Result};
use serde_json::Value;

use super::binaries::Version;
use super::cluster::Cluster;
use super::cluster_builder::ClusterBuilder;
use super::command_output::CommandOutput;
use super::compare::wait_same;
use super::poll::PATIENCE;
use super::secured_cluster::{Login, Security};
use super::source::Source;
use super::start_replication::{attach_within, primary_args, seed, wait_in_sync};
use super::subcommand::{command, report};
use super::syncer::Syncer;

/// Starts a primary and a standby without an instance. Each argument is a builder, or a version for
/// a single member.
pub async fn clusters(
    primary: impl Into<ClusterBuilder>,
    standby: impl Into<ClusterBuilder>,
) -> Result<(Cluster, Cluster)> {
    let primary = primary.into().start();
    let standby = standby.into().start();
    tokio::try_join!(Box::pin(primary), Box::pin(standby))
}

/// The settings for starting a [`Pair`].
#[derive(Debug)]
#[must_use]
pub struct PairBuilder {
    primary: ClusterBuilder,
    standby: ClusterBuilder,
    source: Source,
    keys: Vec<(String, String)>,
    is_seeded: bool,
    is_ordered: bool,
    has_primary_endpoints: bool,
    args: Vec<String>,
    envs: Vec<(String, String)>,
}

impl PairBuilder {
    pub fn source(mut self, source: Source) -> Self {
        self.source = source;
        self
    }

    /// Puts a key into the primary before the standby is seeded and the instance starts.
    pub fn key(mut self, key: &str, value: &str) -> Self {
        self.keys.push((key.to_owned(), value.to_owned()));
        self
    }

    /// Restores the standby from a `seed` file, so that the standby is aligned.
    pub fn seeded(mut self) -> Self {
        self.is_seeded = true;
        self
    }

    /// Lets the instance write through the standby's peer ports.
    pub fn ordered(mut self) -> Self {
        self.is_ordered = true;
        self
    }

    /// Lets the instance use the primary's client API.
    pub fn with_primary_endpoints(mut self) -> Self {
        self.has_primary_endpoints = true;
        self
    }

    /// Adds arguments for the instance.
    pub fn args<S: AsRef<str>>(mut self, args: impl IntoIterator<Item = S>) -> Self {
        let args = args.into_iter().map(|arg| arg.as_ref().to_owned());
        self.args.extend(args);
        self
    }

    /// Adds an environment variable for the instance.
    pub fn env(mut self, name: &str, value: &str) -> Self {
        self.envs.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Starts both clusters and the instance, and waits until the instance is streaming.
    pub async fn start(self) -> Result<Pair> {
        let (primary, mut standby) = clusters(self.primary, self.standby).await?;
        for (key, value) in self.keys {
            primary.client().await?.put(key, value, None).await?;
        }
        if self.is_seeded {
            Box::pin(seed(&primary, &mut standby, self.source.seed_args())).await?;
        }
        let mut builder = Syncer::builder(&primary, &standby)?.source(self.source);
        if self.has_primary_endpoints {
            builder = builder.args(primary_args(&primary)?);
            if let Some(password) = primary.security().and_then(Security::password) {
                builder = builder.env("ETCD_SYNCER_PRIMARY_PASSWORD", password);
            }
        }
        if self.is_ordered {
            builder = builder.args(standby.ordered_args()?);
        }
        for (name, value) in self.envs {
            builder = builder.env(name, value);
        }
        let attaching = attach_within(&primary, builder.args(self.args), PATIENCE);
        let (syncer, _) = Box::pin(attaching).await?;
        Ok(Pair { syncer, primary, standby })
    }
}

/// Two clusters with an instance that replicates one into the other.
#[derive(Debug)]
pub struct Pair {
    pub syncer: Syncer,
    pub primary: Cluster,
    pub standby: Cluster,
}

impl Pair {
    /// Takes the same arguments as [`clusters`].
    pub fn builder(
        primary: impl Into<ClusterBuilder>,
        standby: impl Into<ClusterBuilder>,
    ) -> PairBuilder {
        PairBuilder {
            primary: primary.into(),
            standby: standby.into(),
            source: Source::chosen(),
            keys: Vec::new(),
            is_seeded: false,
            is_ordered: false,
            has_primary_endpoints: false,
            args: Vec::new(),
            envs: Vec::new(),
        }
    }

    /// Starts a pair with the default settings.
    pub async fn start(
        primary: impl Into<ClusterBuilder>,
        standby: impl Into<ClusterBuilder>,
    ) -> Result<Self> {
        Box::pin(Self::builder(primary, standby).start()).await
    }

    /// Puts the key `last`, and waits until both clusters have the same keys, values and leases.
    pub async fn wait_same(&self) -> Result<()> {
        let same = wait_same(&self.primary, &self.standby, PATIENCE).await;
        same.with_context(|| self.syncer.log().unwrap_or_default())
    }

    /// Waits until the instance is in sync at the primary's revision, and returns its status.
    pub async fn wait_in_sync(&mut self) -> Result<Value> {
        wait_in_sync(&mut self.syncer, &self.primary).await
    }

    /// The flags with which `switch` or `promote` reaches the primary and does not prompt, followed
    /// by `more`.
    pub fn move_args(&self, more: &[&str]) -> Result<Vec<String>> {
        let mut args = primary_args(&self.primary)?;
        args.extend(["--yes"].iter().chain(more).map(|arg| (*arg).to_owned()));
        Ok(args)
    }

    /// Runs `switch` or `promote` with [`Pair::move_args`], and returns its output whatever its exit
    /// code.
    pub async fn try_move(&self, subcommand: &str, more: &[&str]) -> Result<CommandOutput> {
        command(subcommand, &self.standby, &as_strs(&self.move_args(more)?)).await
    }

    /// Like [`Pair::try_move`], but requires success and returns the JSON report.
    pub async fn run_move(&self, subcommand: &str, more: &[&str]) -> Result<Value> {
        report(subcommand, &self.standby, &as_strs(&self.move_args(more)?)).await
    }

    /// Like [`Pair::run_move`] for `switch`, while clients stay on the primary.
    pub async fn switch_ahead_of_clients(&self, more: &[&str]) -> Result<Value> {
        self.try_move("switch", &[more, &["--json"]].concat()).await?.opened_report()
    }
}

/// Starts two clusters with a CA each, a certificate login and a password login, and
/// an instance that is in sync. The primary has the key `before`.
pub async fn secured_pair(version: Version, source: Source, args: &[&str]) -> Result<Pair> {
    let secured = |login| Cluster::builder(version).secured(login);
    let pair = Pair::builder(secured(Login::ProductionPrimary), secured(Login::ProductionStandby));
    let pair = pair.source(source).with_primary_endpoints().args(args);
    let mut pair = Box::pin(pair.start()).await?;
    pair.primary.client().await?.put("before", "", None).await?;
    pair.wait_in_sync().await?;
    pair.standby.require_auth().await?;
    Ok(pair)
}

/// Borrows owned arguments, for the functions that take `&[&str]`.
pub fn as_strs(args: &[String]) -> Vec<&str> {
    args.iter().map(String::as_str).collect()
}
