//! Selects the source from the options. `SourceConfig` tells the daemon which source to follow, and
//! has the properties that other code reads instead of matching on the kind.

use std::sync::Arc;
use std::time::Duration;

use etcd_syncer_base::exit::Fatal;
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_net::tls::Tls;

use super::error::invalid;
use super::units::{at_least, timeout};
use super::values::{choice, required};
use super::zookeeper::ZooKeeperSettings;
use super::{ClusterConfig, OnNewHistory, RaftSettings, RunArgs};

#[derive(Clone, Copy, Debug, clap::Args)]
#[command(next_help_heading = "Primary")]
pub struct SourceName {
    /// How to replicate the primary: as a raft learner (raft), or through its client API (watch).
    /// watch needs --primary-endpoints and none of the peer options.
    #[arg(long = "source", env = "ETCD_SYNCER_SOURCE", default_value = "raft", value_parser = choice(KINDS))]
    pub source: SourceKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SourceKind {
    Raft,
    Watch,
}

const KINDS: &[(&str, SourceKind)] =
    &[(SourceKind::Raft.name(), SourceKind::Raft), (SourceKind::Watch.name(), SourceKind::Watch)];

impl SourceKind {
    /// For a default that depends on the source. The option's parser reports an unknown name.
    pub(super) fn named(name: Option<&str>) -> Self {
        let found = KINDS
            .iter()
            .find(|(known, _)| name.is_some_and(|name| name.eq_ignore_ascii_case(known)));
        found.map_or(Self::Raft, |(_, kind)| *kind)
    }

    /// The value of `--source`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Raft => "raft",
            Self::Watch => "watch",
        }
    }

    /// True if the source joins the primary as a learner. Otherwise it is only a client.
    pub fn needs_learner(self) -> bool {
        match self {
            Self::Raft => true,
            Self::Watch => false,
        }
    }
}

#[derive(Clone, Copy, Debug, clap::Args)]
#[command(next_help_heading = "Limits")]
pub struct WatchSettings {
    /// With --source watch: interval at which the primary is polled for leases without keys, users,
    /// compactions and its key count.
    #[arg(
        long = "watch-poll-every",
        env = "ETCD_SYNCER_WATCH_POLL_EVERY",
        default_value = "30s",
        value_parser = timeout,
        value_name = "TIME"
    )]
    pub poll_every: Duration,

    /// With --source watch: maximum number of revisions to catch up through a watch, which delays
    /// the primary's writes. If the standby is missing more revisions, or more keys than both ten
    /// times this number and 100,000, it is compared with a copy of the primary instead.
    #[arg(
        long = "watch-catch-up-max",
        env = "ETCD_SYNCER_WATCH_CATCH_UP_MAX",
        default_value_t = 10_000,
        value_parser = at_least(0_usize),
        value_name = "N"
    )]
    pub catch_up_max: usize,
}

impl RunArgs {
    /// Selects the source and validates its options. A source with its own prefix options replaces
    /// `scope`.
    pub(super) fn check_source(
        &self,
        primary: Option<&ClusterConfig>,
        scope: &mut Arc<Scope>,
    ) -> Result<SourceConfig, Fatal> {
        let Self { process, source: SourceName { source: kind }, .. } = self;
        let min_version = self.standby.min_version();
        if self.zookeeper.ensemble.is_given() {
            let for_etcd = [
                ("primary-peer-urls", self.peers.names_primary()),
                ("primary-endpoints", primary.is_some()),
                ("source", *kind != SourceKind::Raft),
                ("capture", process.capture.is_some()),
                ("dump-state", process.dump_state.is_some()),
                ("on-new-history", process.on_new_history == OnNewHistory::Copy),
            ];
            let etcd_option =
                for_etcd.into_iter().find_map(|(option, is_set)| is_set.then_some(option));
            let bytes_max = process.receive_bytes_max;
            let settings = self.zookeeper.check(etcd_option, scope, min_version, bytes_max)?;
            return Ok(SourceConfig::ZooKeeper(settings));
        }
        match kind {
            SourceKind::Raft => {
                self.peers.clone().check(primary, min_version).map(SourceConfig::Raft)
            }
            SourceKind::Watch if process.capture.is_some() => {
                let why = "this source has no raft log for --capture to record";
                Err(invalid("source", kind.name(), why))
            }
            SourceKind::Watch => {
                let primary = required("primary-endpoints", primary.cloned())?;
                Ok(SourceConfig::Watch(Box::new(primary), self.watch))
            }
        }
    }
}

#[derive(Clone, Debug)]
pub enum SourceConfig {
    /// The primary's raft log, received as a learner.
    Raft(RaftSettings),
    ZooKeeper(ZooKeeperSettings),
    /// The primary's client API.
    Watch(Box<ClusterConfig>, WatchSettings),
}

impl SourceConfig {
    /// The name in options, on the status page and in metrics.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Raft(_) => SourceKind::Raft.name(),
            Self::Watch(..) => SourceKind::Watch.name(),
            Self::ZooKeeper(_) => "zookeeper",
        }
    }

    /// The settings of the learner, if the source joins the primary as one.
    pub fn learner(&self) -> Option<&RaftSettings> {
        match self {
            Self::Raft(settings) => Some(settings),
            Self::Watch(..) | Self::ZooKeeper(_) => None,
        }
    }

    /// The TLS configuration of the source's connections, other than to `--primary-endpoints`.
    pub(super) fn tls(&self) -> Option<&Tls> {
        match self {
            Self::Raft(settings) => settings.tls.as_ref(),
            Self::Watch(..) => None,
            Self::ZooKeeper(settings) => settings.ensemble.tls.as_ref(),
        }
    }

    /// True if the source has credentials for a tree whose nodes others must not read.
    pub fn needs_protected_standby(&self) -> bool {
        matches!(self, Self::ZooKeeper(settings) if settings.needs_protected_standby())
    }

    /// True if the primary has compactions that the standby can follow.
    pub(super) fn has_compactions(&self) -> bool {
        matches!(self, Self::Raft(_) | Self::Watch(..))
    }
}
