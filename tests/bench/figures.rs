//! All that was measured, as it goes into the JSON file.

use serde::Serialize;

use crate::follow::Load;
use crate::markers::Lag;
use crate::tool::{Kind, Usage};

#[derive(Debug, Serialize)]
pub(crate) struct Figures {
    pub(crate) conditions: Conditions,
    pub(crate) copy: Vec<Copy>,
    pub(crate) follow: Vec<Follow>,
    pub(crate) recover: Option<Recover>,
}

#[derive(Debug, Serialize)]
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

/// The first copy by one tool, from its start on.
#[derive(Debug, Serialize)]
pub(crate) struct Copy {
    pub(crate) tool: Kind,
    /// False if the time was up before the last key.
    pub(crate) complete: bool,
    pub(crate) keys: u64,
    pub(crate) seconds: f64,
    pub(crate) keys_per_second: f64,
    pub(crate) usage: Usage,
}

/// One mode under one load.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Follow {
    pub(crate) load: Load,
    pub(crate) tool: Kind,
    pub(crate) primary_writes_per_second: f64,
    /// The writes that the standby had when the load ended, over the load's time.
    pub(crate) standby_writes_per_second: f64,
    /// Of writes during the load.
    pub(crate) lag: Lag,
    /// None for a mode that does not keep the primary's revisions.
    pub(crate) is_merged: Option<bool>,
    /// Of the tool, until it has caught up, for each write that it copied.
    pub(crate) cpu_microseconds_per_write: f64,
    pub(crate) peak_rss_bytes: u64,
}

/// With ordered writes, and a standby of one member.
#[derive(Debug, Serialize)]
pub(crate) struct Recover {
    pub(crate) replayed_revisions_per_second: f64,
    /// Of ordinary clients on the same standby.
    pub(crate) client_writes_per_second: f64,
    /// The writes during the outage, and how long `promote` took to open the standby after it.
    pub(crate) outage_writes: u64,
    pub(crate) promotion_after_outage_seconds: f64,
    /// The whole command, for a standby that is in sync and has 1,000 keys.
    pub(crate) small_promotion_seconds: f64,
}
