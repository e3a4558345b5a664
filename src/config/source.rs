//! The `--source` option, the options of the watch source, and `SourceConfig`, which tells the
//! daemon which source to follow.

use std::time::Duration;

use super::units::{at_least, timeout};
use super::values::{choice, required};
use super::zookeeper::ZooKeeperSettings;
use super::{ClusterConfig, ConfigError, RaftSettings};
use crate::tls::Tls;

#[derive(Clone, Copy, Debug, clap::Args)]
#[command(next_help_heading = "Primary")]
pub struct SourceName {
    /// How the primary is followed: as a learner of its raft log (raft), or through its client API
    /// (watch), which needs --primary-endpoints and none of the peer options.
    #[arg(long = "source", env = "ETCD_SYNCER_SOURCE", default_value = "raft", value_parser = choice(KINDS))]
    pub source: SourceKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SourceKind {
    Raft,
    Watch,
}

const KINDS: &[(&str, SourceKind)] = &[("raft", SourceKind::Raft), ("watch", SourceKind::Watch)];

#[derive(Clone, Copy, Debug, clap::Args)]
#[command(next_help_heading = "Limits")]
pub struct WatchSettings {
    /// With --source watch: how often the primary is asked for leases without keys, users,
    /// compactions and its count of keys.
    #[arg(
        long = "watch-poll-every",
        env = "ETCD_SYNCER_WATCH_POLL_EVERY",
        default_value = "30s",
        value_parser = timeout,
        value_name = "TIME"
    )]
    pub poll_every: Duration,

    /// With --source watch: most revisions that a watch is asked to catch up, which holds up the
    /// primary's writes. A standby that is missing more, or over ten times as many keys and at
    /// least 100,000, is compared with a copy of the primary.
    #[arg(
        long = "watch-catch-up-max",
        env = "ETCD_SYNCER_WATCH_CATCH_UP_MAX",
        default_value_t = 10_000,
        value_parser = at_least(0_usize),
        value_name = "N"
    )]
    pub catch_up_max: usize,
}

impl WatchSettings {
    pub(super) fn check(
        self,
        primary: Option<ClusterConfig>,
        captures: bool,
    ) -> Result<SourceConfig, ConfigError> {
        if captures {
            return Err(ConfigError::Value {
                option: "source",
                value: "watch".to_owned(),
                why: "it has no raft log for --capture to record",
            });
        }
        Ok(SourceConfig::Watch(
            Box::new(required("primary-endpoints", primary)?),
            self,
        ))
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
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::Raft(_) => "raft",
            Self::ZooKeeper(_) => "zookeeper",
            Self::Watch(..) => "watch",
        }
    }

    #[must_use]
    pub fn peers(&self) -> Option<&RaftSettings> {
        match self {
            Self::Raft(peers) => Some(peers),
            Self::ZooKeeper(_) | Self::Watch(..) => None,
        }
    }

    /// The TLS configuration of the raft or ZooKeeper connections.
    pub(super) fn tls(&self) -> Option<&Tls> {
        if let Self::ZooKeeper(settings) = self {
            return settings.ensemble.tls.as_ref();
        }
        self.peers()?.tls.as_ref()
    }
}
