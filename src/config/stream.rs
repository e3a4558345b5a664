//! The options of a stream, shared by `run` and `replay`: its name, which keys it replicates, and
//! how they are written.

use std::sync::Arc;

use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::Message;
use etcd_syncer_model::pipeline::HistoryPolicy;
use etcd_syncer_model::pipeline::plan::CompactionPolicy;
use etcd_syncer_model::pipeline::plan::auth::{StandbyLogin, UserSelection};
use etcd_syncer_model::pipeline::scope::{self, Mode, Prefixes, Scope};
use etcd_syncer_replica::{ReplayLimit, RevisionMode};

use super::ClusterConfig;
use super::error::invalid;
use super::units::{at_least, period, size};
use super::values::{choice, stream};

pub const DEFAULT_STREAM: &str = "default";

/// The option that selects a stream.
#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Scope")]
pub struct StreamName {
    /// Name of the stream: one replication from a source into a standby. The name is part of the
    /// checkpoint's key in the standby.
    #[arg(
        long = "stream",
        env = "ETCD_SYNCER_STREAM",
        default_value = DEFAULT_STREAM,
        value_parser = stream,
        value_name = "NAME"
    )]
    pub name: String,
}

/// The options on which `run` and `replay` must agree to write the same standby.
#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Scope")]
pub struct StreamArgs {
    #[command(flatten)]
    stream: StreamName,

    /// Replicate only keys that start with P. Repeat the option, or separate prefixes with commas.
    /// In P, \xHH is any byte (\x2c is a comma). A stream's scope cannot be changed later.
    /// [default: every key]
    #[arg(long, env = "ETCD_SYNCER_INCLUDE_PREFIX", value_delimiter = ',', value_name = "P")]
    include_prefix: Vec<String>,

    /// Do not replicate keys that start with P, even if they are included. May be repeated.
    #[arg(long, env = "ETCD_SYNCER_EXCLUDE_PREFIX", value_delimiter = ',', value_name = "P")]
    exclude_prefix: Vec<String>,

    /// Replace the key prefix FROM with TO in the standby. May be repeated; the longest matching
    /// FROM applies. An empty FROM matches every key. Role permissions are rewritten only with
    /// --users=scope.
    #[arg(long, env = "ETCD_SYNCER_REWRITE_PREFIX", value_delimiter = ',', value_name = "FROM=TO")]
    rewrite_prefix: Vec<String>,

    /// Share the keys in scope with other streams and clients: a key is changed only if it is
    /// absent or this stream wrote it last. Stores each key twice, replicates no users, and cannot
    /// be changed later.
    #[arg(long, env = "ETCD_SYNCER_SHARED")]
    shared: bool,

    /// Which users and roles of the primary to replicate: the roles whose permissions all lie in
    /// the scope, with their users (scope), none, or all, whose permissions then apply to every key
    /// of the standby. Only for a stream with prefix options. [default: scope for a new stream
    /// without sites]
    #[arg(long, env = "ETCD_SYNCER_USERS", value_parser = choice(USERS))]
    users: Option<UserSelection>,

    /// Which changes to write when a key changes several times in one batch: every change (keep),
    /// only the last (last), or every change while the lag is small and only the last while
    /// catching up (auto).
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

    /// Whether to compact the standby when the primary is compacted. With prefix options or
    /// --shared, none also keeps a promotion from compacting.
    #[arg(
        long,
        env = "ETCD_SYNCER_COMPACTION",
        default_value = "follow",
        value_parser = choice(COMPACTION)
    )]
    compaction: CompactionPolicy,

    /// Whether the standby preserves the primary's revisions, so that clients can move to it
    /// without noticing (same), or uses as few revisions as possible (any).
    #[arg(
        long,
        env = "ETCD_SYNCER_REVISIONS",
        default_value = "same",
        value_parser = choice(REVISIONS)
    )]
    revisions: RevisionMode,

    /// Maximum time that an aligned (revision-preserving) standby may need to catch up one revision
    /// at a time. The revisions of a longer backlog are merged, which is many times faster, but a
    /// move then cancels watches, and `switch` may refuse. auto has no limit for a snapshot, nor
    /// with ordered writes while the standby keeps up. Otherwise it allows 1s or a fifth of the
    /// outage that caused the backlog, and 30s in `replay`. 0s merges a backlog of over 500
    /// entries, and every snapshot but the first.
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

fn replay_limit(text: &str) -> Result<ReplayLimit, Message> {
    if text.trim().eq_ignore_ascii_case("auto") {
        Ok(ReplayLimit::Auto)
    } else {
        period(text).map(ReplayLimit::Fixed)
    }
}

const HISTORY: &[(&str, HistoryPolicy)] =
    &[("auto", HistoryPolicy::Auto), ("keep", HistoryPolicy::Keep), ("last", HistoryPolicy::Last)];
const USERS: &[(&str, UserSelection)] =
    &[("all", UserSelection::All), ("scope", UserSelection::Scope), ("none", UserSelection::None)];
const COMPACTION: &[(&str, CompactionPolicy)] =
    &[("follow", CompactionPolicy::Follow), ("none", CompactionPolicy::None)];
const REVISIONS: &[(&str, RevisionMode)] =
    &[("same", RevisionMode::Same), ("any", RevisionMode::Any)];

const NEEDS_PREFIXES: &str = "a stream of all keys replicates all users; set --include-prefix";

impl StreamArgs {
    /// Validates the options, and builds the settings for writing to `standby`.
    pub fn check(
        self,
        standby: Option<&ClusterConfig>,
    ) -> Result<etcd_syncer_replica::ReplicaOptions, Fatal> {
        let include = &self.include_prefix;
        let exclude = &self.exclude_prefix;
        let prefixes = scope::parse(include, exclude, &self.rewrite_prefix)
            .map_err(|(option, value, why)| invalid(option, &value, why))?;
        let mode = if self.shared { Mode::Shared } else { Mode::Exclusive };
        let scope = Scope::new(Prefixes { mode, ..prefixes })?;
        let refuse = |value, why| Err(invalid("users", value, why));
        match self.users {
            Some(UserSelection::Scope) if self.shared => {
                return refuse("scope", "--shared replicates no users");
            }
            Some(UserSelection::Scope) if scope.is_whole() => {
                return refuse("scope", NEEDS_PREFIXES);
            }
            Some(UserSelection::None) if scope.is_whole() => {
                return refuse("none", NEEDS_PREFIXES);
            }
            Some(_) | None => {}
        }
        Ok(etcd_syncer_replica::ReplicaOptions {
            scope: Arc::new(scope),
            users: self.users,
            is_configured: true,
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
            user: standby.map_or(super::login::USER, |standby| &standby.user).to_owned(),
            access: standby.map_or(StandbyLogin::NoPassword, |standby| standby.access),
            is_primary_login: false,
            site: standby.and_then(ClusterConfig::site).map(str::to_owned),
        })
    }
}
