//! The options of a stream, shared by `run` and `replay`: its name, which keys it replicates, and
//! how they are written.

use std::sync::Arc;

use super::units::{at_least, period, size};
use super::values::{choice, stream};
use super::{ClusterConfig, ConfigError};
use crate::pipeline::HistoryPolicy;
use crate::pipeline::plan::CompactionPolicy;
use crate::pipeline::scope::{self, Mode, Prefixes, Scope};
use crate::replica::{self, ReplayLimit, RevisionMode};

/// Which replication is meant.
#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Scope")]
pub struct StreamName {
    /// Name of this replication; part of the checkpoint's key in the standby.
    #[arg(
        long = "stream",
        env = "ETCD_SYNCER_STREAM",
        default_value = "default",
        value_parser = stream,
        value_name = "NAME"
    )]
    pub name: String,
}

/// What `run` and `replay` must be told alike to do the same.
#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Scope")]
pub struct StreamArgs {
    #[command(flatten)]
    stream: StreamName,

    /// Replicate keys that begin with P only; may be given several times, or separated by commas.
    /// In P, \xHH is any byte, so \x2c a comma. What a stream replicates cannot be changed later.
    /// [default: every key]
    #[arg(
        long,
        env = "ETCD_SYNCER_INCLUDE_PREFIX",
        value_delimiter = ',',
        value_name = "P"
    )]
    include_prefix: Vec<String>,

    /// Do not replicate keys that begin with P, whatever is included; may be given several times.
    #[arg(
        long,
        env = "ETCD_SYNCER_EXCLUDE_PREFIX",
        value_delimiter = ',',
        value_name = "P"
    )]
    exclude_prefix: Vec<String>,

    /// Name keys that begin with FROM so that they begin with TO in the standby; may be given
    /// several times, and the longest FROM counts. An empty FROM is every key. Permissions of roles
    /// are not rewritten.
    #[arg(
        long,
        env = "ETCD_SYNCER_REWRITE_PREFIX",
        value_delimiter = ',',
        value_name = "FROM=TO"
    )]
    rewrite_prefix: Vec<String>,

    /// Share the keys in scope with other streams and writers: a key is changed only if it is
    /// absent, or if this stream wrote it last. Stores each key twice, copies no users, and cannot
    /// be changed later.
    #[arg(long, env = "ETCD_SYNCER_SHARED")]
    shared: bool,

    /// What to do with a key that changed several times in one batch: write each state (keep), only
    /// the last (last), or each while the lag is small and the last while catching up (auto).
    #[arg(
        long,
        env = "ETCD_SYNCER_HISTORY",
        default_value = "auto",
        value_parser = choice(HISTORY)
    )]
    history: HistoryPolicy,

    /// Maximum operations per batch.
    #[arg(
        long,
        env = "ETCD_SYNCER_BATCH_OPS_MAX",
        help_heading = "Limits",
        default_value_t = 1_000,
        value_parser = at_least(1_usize),
        value_name = "N"
    )]
    batch_ops_max: usize,

    /// Maximum bytes of keys and values per batch; below the standby's --max-request-bytes.
    #[arg(
        long,
        env = "ETCD_SYNCER_BATCH_BYTES_MAX",
        help_heading = "Limits",
        default_value_t = 1 << 20,
        value_parser = size(1_usize),
        value_name = "BYTES"
    )]
    batch_bytes_max: usize,

    /// Whether the standby's history is compacted when the primary's is.
    #[arg(
        long,
        env = "ETCD_SYNCER_COMPACTION",
        default_value = "follow",
        value_parser = choice(COMPACTION)
    )]
    compaction: CompactionPolicy,

    /// Whether a standby that began with the primary's revisions keeps them, so that clients can be
    /// moved to it without noticing (same), or gets as few revisions as possible (any).
    #[arg(
        long,
        env = "ETCD_SYNCER_REVISIONS",
        default_value = "same",
        value_parser = choice(REVISIONS)
    )]
    revisions: RevisionMode,

    /// How long a standby with the primary's revisions may need to catch up one revision at a time.
    /// A longer backlog is merged, which is many times as fast; clients that ask for merged
    /// revisions after a promotion get "compacted". auto allows 1s, or a fifth of the outage that
    /// caused the backlog, and 30s in `replay`. 0s merges beyond 500 entries.
    #[arg(
        long,
        env = "ETCD_SYNCER_EXACT_REPLAY_MAX",
        help_heading = "Limits",
        default_value = "auto",
        value_parser = replay_limit,
        value_name = "TIME"
    )]
    exact_replay_max: ReplayLimit,
}

fn replay_limit(text: &str) -> Result<ReplayLimit, String> {
    match text.trim().eq_ignore_ascii_case("auto") {
        true => Ok(ReplayLimit::Auto),
        false => period(text).map(ReplayLimit::Fixed),
    }
}

const HISTORY: &[(&str, HistoryPolicy)] = &[
    ("auto", HistoryPolicy::Auto),
    ("keep", HistoryPolicy::Keep),
    ("last", HistoryPolicy::Last),
];
const COMPACTION: &[(&str, CompactionPolicy)] = &[
    ("follow", CompactionPolicy::Follow),
    ("none", CompactionPolicy::None),
];
const REVISIONS: &[(&str, RevisionMode)] =
    &[("same", RevisionMode::Same), ("any", RevisionMode::Any)];

impl StreamArgs {
    /// Validates the options, and builds the settings for writing to `standby`.
    pub fn check(self, standby: &ClusterConfig) -> Result<replica::ReplicaOptions, ConfigError> {
        let (include, exclude) = (&self.include_prefix, &self.exclude_prefix);
        let prefixes = scope::parse(include, exclude, &self.rewrite_prefix)
            .map_err(|(option, value, why)| ConfigError::Value { option, value, why })?;
        let mode = if self.shared {
            Mode::Shared
        } else {
            Mode::Exclusive
        };
        Ok(replica::ReplicaOptions {
            scope: Arc::new(Scope::new(Prefixes { mode, ..prefixes })?),
            stream: self.stream.name,
            history: self.history,
            batch_ops_max: self.batch_ops_max,
            batch_bytes_max: self.batch_bytes_max,
            compaction: self.compaction,
            revisions: self.revisions,
            exact_replay_max: self.exact_replay_max,
            check_every: None,
            stray_file: None,
            obeys_resync: true,
            user: standby.user.clone(),
            access: standby.access,
        })
    }
}
