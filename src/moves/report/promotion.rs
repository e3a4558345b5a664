//! The report of a promotion and the result of `--dry-run`, which the command line prints as text
//! or JSON. Pure.

use etcd_syncer_archive::Timeline;
use etcd_syncer_base::etcd::ids::{ClusterId, RaftIndex, Revision, as_text};
use etcd_syncer_base::text::Message;
use etcd_syncer_model::ledger::IncomingStream;
use etcd_syncer_replica::Attached;

use super::caveat::Caveat;
use super::client_impact::{ClientImpact, RepeatedPuts};
use super::step_timings::FinishedStep;

/// The findings and steps of a promotion, suitable as an audit record.
#[derive(Clone, Debug, serde::Serialize)]
pub struct PromotionReport {
    pub stream: String,
    #[serde(serialize_with = "as_text")]
    pub standby: ClusterId,
    #[serde(serialize_with = "as_text")]
    pub primary: ClusterId,
    /// The last entry of the primary that the standby contains, and the revision after that entry.
    pub index: u64,
    pub revision: i64,
    /// When the checkpoint was written, in seconds since the Unix epoch.
    pub written_at: u64,
    /// The number of entries recovered from surviving members and data directories.
    pub brought_over: u64,
    /// Committed entries that the standby is missing, according to a surviving member or to the
    /// checkpoint; None if neither knows. The real loss may be larger.
    pub missing_at_least: Option<u64>,
    /// The missing entries according to the checkpoint alone; None if it records no backlog.
    pub missing_about: Option<u64>,
    pub leases: Attached,
    /// The warnings about keys of the primary that were not replicated.
    pub lost_keys: Vec<Message>,
    /// The warning that names the locks and elections that the move has lost.
    pub lost_locks: Option<Message>,
    /// False if an earlier command opened the standby, and only it could tell whether keys expired
    /// or were shadowed.
    pub are_keys_checked: bool,
    /// The warnings about users and roles that were not replicated into a standby that others use.
    pub ownership_warnings: Vec<Message>,
    /// The warnings about clients that cannot use this cluster, or must be restarted.
    pub client_warnings: Vec<Message>,
    /// Describes the clients that still use the frozen old primary.
    pub clients_left_behind: Option<Message>,
    /// Users that need a new password.
    pub users_without_password: Vec<String>,
    pub alarms: Vec<String>,
    /// etcd-syncer's user in the promoted cluster, if auth is enabled.
    pub user: Option<String>,
    /// True if auth was enabled on the primary and is disabled in this cluster.
    pub is_open_to_anybody: bool,
    /// True if only a part of the keys has moved, and the primary still serves the rest.
    #[serde(skip)]
    pub is_primary_needed: bool,
    /// True if two sites could have the stream's scope.
    #[serde(skip)]
    pub can_rejoin: bool,
    /// The option of `run` that selects the stream's source, and its value in the checkpoint.
    #[serde(skip)]
    pub source_option: Option<(&'static str, String)>,
    /// False if it is unknown whether the primary accepts writes.
    pub is_primary_checked: bool,
    /// True if a running instance will freeze the old primary whenever it accepts writes.
    pub is_primary_fenced: bool,
    /// None without `--on-open`.
    pub on_open: Option<HookReport>,
    /// None without `--application-endpoint`, and after a failed hook.
    pub application_endpoint: Option<RouteReport>,
    pub standby_revision: i64,
    pub clients: ClientImpact,
    /// True if clients that have logged in with a password hang until they are restarted.
    pub tokens_hang: bool,
    pub repeated_puts: RepeatedPuts,
    /// A watch that has seen no revision after this one is cancelled with a "compacted" error.
    pub told_up_to: Option<i64>,
    /// True if only some keys have moved, and the primary had no later write to them.
    pub are_moved_keys_equal: bool,
    /// True if the primary was frozen, so that its last revision is known.
    pub is_planned: bool,
    /// From the freeze of the primary until clients can write again; None if it was not frozen.
    pub seconds_without_writes: Option<f64>,
    pub steps: Vec<FinishedStep>,
}

/// The result of the `--on-open` command.
#[derive(Clone, Debug, serde::Serialize)]
pub struct HookReport {
    /// None if the command was killed or never started.
    pub exit_code: Option<i32>,
    /// None if the command succeeded.
    pub error: Option<String>,
    /// Standard output and standard error.
    pub output: String,
    pub seconds: f64,
}

/// The result of the wait for `--application-endpoint`.
#[derive(Clone, Debug, serde::Serialize)]
pub struct RouteReport {
    pub url: String,
    /// None if new connections reach the new primary.
    pub error: Option<String>,
    /// From the opening until the end of the wait.
    pub seconds: f64,
}

/// What the new primary lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataLoss {
    None,
    /// Every write was replicated, except for the keys in the report's warnings.
    OnlyAsWarned,
    /// Every write was replicated, but this command did not check the keys.
    KeysNotChecked,
    NoneThatASurvivorKnows,
    AtLeast(u64),
    Unknown,
}

impl PromotionReport {
    /// True if the hook or the route has failed.
    pub fn has_failed_to_move_clients(&self) -> bool {
        self.on_open.iter().any(|hook| hook.error.is_some())
            || self.application_endpoint.iter().any(|route| route.error.is_some())
    }

    pub fn data_loss(&self) -> DataLoss {
        let is_warned = self.leases.missing > 0 || !self.lost_keys.is_empty();
        let has_every_write = self.is_planned || self.are_moved_keys_equal;
        match self.missing_at_least {
            _ if has_every_write && !self.are_keys_checked => DataLoss::KeysNotChecked,
            _ if has_every_write && is_warned => DataLoss::OnlyAsWarned,
            _ if has_every_write => DataLoss::None,
            Some(0) => DataLoss::NoneThatASurvivorKnows,
            Some(missing) => DataLoss::AtLeast(missing),
            None => DataLoss::Unknown,
        }
    }
}

/// The result of `--dry-run`.
#[derive(Debug, serde::Serialize)]
pub struct Forecast {
    /// None if the promotion has already started.
    pub clients: Option<ClientImpact>,
    /// See [`PromotionReport::tokens_hang`].
    pub tokens_hang: bool,
    /// None unless a switchover will freeze the primary.
    pub repeated_puts: Option<RepeatedPuts>,
    pub missing_at_least: Option<u64>,
    pub missing_about: Option<u64>,
    pub caveats: Vec<Caveat>,
    /// The streams that write into the primary.
    pub incoming_streams: Vec<IncomingStream>,
    pub is_primary_checked: bool,
    /// An estimate of `seconds_without_writes`. None unless a switchover will freeze the primary.
    pub pause_seconds: Option<f64>,
    /// None unless a new failover has found the archive to be ahead of the standby.
    pub archive: Option<ArchiveEnd>,
}

/// The end of the furthest timeline from which a failover expects to recover writes.
#[derive(Clone, Copy, Debug, serde::Serialize)]
pub struct ArchiveEnd {
    pub timeline: Timeline,
    #[serde(skip)]
    pub last: RaftIndex,
    pub revision: Revision,
    /// False for an upper bound: a listing does not show which entries of a log are writes.
    pub is_exact: bool,
    /// The summary has warned that the archive's last state may be wrong.
    #[serde(skip)]
    pub has_shown_doubt: bool,
}
