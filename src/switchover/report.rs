//! The report of a promotion. Pure.

use super::access::ElevatedUser;
use super::advice::Advice;
use super::caveats::Caveat;
use super::hook::HookReport;
use super::steps::Done;
use crate::etcd::ids::ClusterId;
use crate::replica::Attached;

/// The findings and steps of a promotion, fit to be kept as evidence.
#[derive(Clone, Debug, serde::Serialize)]
pub struct PromotionReport {
    pub stream: String,
    pub standby: ClusterId,
    pub primary: ClusterId,
    /// The last entry of the primary that the standby holds, and the revision after it.
    pub index: u64,
    pub revision: i64,
    /// When it was written, in seconds since 1970.
    pub written_at: u64,
    /// Entries recovered from the remains of the primary.
    pub brought_over: u64,
    /// Committed entries that the standby is missing, according to a surviving member or to the
    /// checkpoint; None if neither knows. The real loss may be larger.
    pub missing_at_least: Option<u64>,
    /// The same according to the checkpoint alone; None if it records no backlog.
    pub missing_about: Option<u64>,
    pub leases: Attached,
    /// Users that need a new password.
    pub users_without_password: Vec<String>,
    pub alarms: Vec<String>,
    /// Our user of the promoted cluster, if auth is enabled.
    pub user: Option<String>,
    /// True if the primary checked who its clients are, and this cluster does not.
    pub is_open_to_anybody: bool,
    pub elevated_user: Option<ElevatedUser>,
    /// False if no member of the primary responded, so that it may still accept writes.
    pub is_primary_checked: bool,
    /// True if a running instance is to freeze the old primary whenever it accepts writes.
    pub is_primary_fenced: bool,
    /// None without `--on-open`.
    pub on_open: Option<HookReport>,
    pub standby_revision: i64,
    pub clients: Advice,
    /// A watch that has seen no later revision is told "compacted".
    pub told_up_to: Option<i64>,
    /// True if the primary was frozen, so that its last revision is known.
    pub is_planned: bool,
    /// From the freeze of the primary until clients can write again; None if it was not frozen.
    pub seconds_without_writes: Option<f64>,
    pub steps: Vec<Done>,
}

/// The result of `--dry-run`.
#[derive(Debug, serde::Serialize)]
pub struct Forecast {
    /// After the loss of a primary, the worst case. None for a promotion that has begun.
    pub clients: Option<Advice>,
    pub missing_at_least: Option<u64>,
    pub missing_about: Option<u64>,
    pub caveats: Vec<Caveat>,
    pub is_primary_checked: bool,
}
