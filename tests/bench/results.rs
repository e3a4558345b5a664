//! The benchmark's results, in the form that is written to the JSON file.

use serde::Serialize;

use crate::follow::Load;
use crate::large::Shape;
use crate::markers::Lag;
use crate::tool::{Kind, Usage};

#[derive(Debug, Default, Serialize)]
pub(crate) struct Figures {
    pub(crate) conditions: Conditions,
    pub(crate) copy: Vec<Copy>,
    pub(crate) follow: Vec<Follow>,
    pub(crate) lag: Vec<(crate::lag::Cell, Lag)>,
    pub(crate) reading: Vec<crate::reading::Cost>,
    pub(crate) recover: Option<Recover>,
    pub(crate) large: Vec<Large>,
    pub(crate) feed_change: Option<crate::feed_change::FeedChange>,
    pub(crate) lease_turnover: Vec<crate::lease_turnover::Pause>,
    pub(crate) registrations: Vec<crate::registrations::CatchUp>,
    pub(crate) moves: Vec<crate::moves::Timing>,
    pub(crate) first_copies: Vec<crate::exact_copy::FirstCopy>,
    pub(crate) leased_pauses: Vec<crate::exact_copy::Pause>,
    pub(crate) undo: Vec<crate::restore::Restore>,
    pub(crate) restore_day: Vec<crate::restore::Restore>,
    pub(crate) encryption: Vec<crate::encryption::Comparison>,
    pub(crate) archive_costs: Vec<crate::archive::InstanceCost>,
    pub(crate) archive_age: Vec<crate::archive_age::AgedCost>,
    pub(crate) restore: Vec<crate::restore::Restore>,
}

#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Conditions {
    pub(crate) etcd: String,
    pub(crate) processors: usize,
    pub(crate) primary_members: usize,
    pub(crate) keys: u64,
    pub(crate) value_bytes: usize,
    pub(crate) writers: usize,
    pub(crate) fsync: bool,
    pub(crate) load_seconds: u64,
    pub(crate) syncer_args: Vec<String>,
}

/// One tool's initial copy, measured from its start.
#[derive(Debug, Serialize)]
pub(crate) struct Copy {
    pub(crate) tool: Kind,
    /// False if the time limit passed before the last key arrived.
    pub(crate) complete: bool,
    pub(crate) keys: u64,
    pub(crate) seconds: f64,
    pub(crate) keys_per_second: f64,
    pub(crate) usage: Usage,
}

/// The results of one mode under one load.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Follow {
    pub(crate) load: Load,
    pub(crate) tool: Kind,
    pub(crate) program: &'static str,
    pub(crate) primary_writes_per_second: f64,
    /// The writes that had reached the standby when the load ended, divided by the load's duration.
    pub(crate) standby_writes_per_second: f64,
    /// The lag of writes during the load.
    pub(crate) lag: Lag,
    /// `None` for a mode that does not preserve the primary's revisions.
    pub(crate) is_merged: Option<bool>,
    /// The tool's CPU time until it had caught up, per replicated write.
    pub(crate) cpu_microseconds_per_write: f64,
    pub(crate) peak_rss_bytes: u64,
}

/// Recovery results, with ordered writes and a single-member standby.
#[derive(Debug, Serialize)]
pub(crate) struct Recover {
    pub(crate) replayed_revisions_per_second: f64,
    /// The write rate of ordinary clients on the same standby, for comparison.
    pub(crate) client_writes_per_second: f64,
    /// The number of writes during the outage. The next field is how long `promote` then took until
    /// the standby accepted clients.
    pub(crate) outage_writes: u64,
    pub(crate) promotion_after_outage_seconds: f64,
    /// The duration of the whole command, for a standby that is in sync and has 1,000 keys.
    pub(crate) small_promotion_seconds: f64,
    /// The same with `--primary-endpoints`, for a primary that refuses connections and a silent
    /// one.
    pub(crate) refused_promotion_seconds: f64,
    pub(crate) silent_promotion_seconds: f64,
}

#[derive(Debug, Serialize)]
pub(crate) struct Large {
    pub(crate) shape: Shape,
    pub(crate) keys: u64,
    /// Before etcd-syncer starts.
    pub(crate) slowest_put_alone_seconds: f64,
    /// While an instance starts and audits, and `check` runs.
    pub(crate) slowest_put_seconds: f64,
    pub(crate) check_seconds: f64,
    /// The pause of a switchover as its dry run forecasts it, as it was, and the part of it that
    /// attached keys to leases.
    pub(crate) forecast_seconds: f64,
    pub(crate) pause_seconds: f64,
    pub(crate) attach_seconds: f64,
}
