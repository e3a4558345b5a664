//! The result of a rejoin. Pure.

use std::path::PathBuf;

use etcd_syncer_base::etcd::ids::{ClusterId, RaftIndex, Revision, as_text};
use etcd_syncer_model::ledger::checkpoint::Checkpoint;

use super::lost_writes::LostWrites;
use crate::step_timings::FinishedStep;

#[derive(Clone, Debug, Default, serde::Serialize)]
pub struct RejoinReport {
    pub stream: String,
    /// The old primary.
    #[serde(serialize_with = "as_text")]
    pub standby: ClusterId,
    #[serde(serialize_with = "as_text")]
    pub primary: ClusterId,
    /// The index in the primary's log up to which the standby is complete.
    pub index: RaftIndex,
    pub revision: Revision,
    /// The data that only the old primary had.
    pub lost: LostWrites,
    /// The path of the saved database that contains the `lost` data.
    pub saved: Option<PathBuf>,
    /// The number of the primary's revisions that were replayed one by one.
    pub revisions: usize,
    pub keys_written: usize,
    pub keys_deleted: usize,
    /// The standby keeps the primary's revisions.
    pub is_aligned: bool,
    pub users_without_password: Vec<String>,
    /// True if another client still writes to the standby.
    pub has_other_writers: bool,
    pub steps: Vec<FinishedStep>,
    /// True if an instance has begun to replicate.
    pub is_replicating: bool,
    /// True if neither cluster lists the instances, so that the new learner may lack some URLs.
    #[serde(skip)]
    pub may_lack_instances: bool,
}

impl RejoinReport {
    pub(super) fn set_position(&mut self, checkpoint: &Checkpoint) {
        self.index = checkpoint.index;
        self.revision = checkpoint.revision;
        self.is_aligned = checkpoint.is_aligned() && !checkpoint.resync;
    }
}
