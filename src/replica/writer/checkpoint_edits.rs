//! The changes that sources and commands may make to the checkpoint. None of them writes to the
//! standby: the next transaction stores the change.

use etcd_syncer_base::etcd::ids::{Revision, Term};
use etcd_syncer_model::ledger::checkpoint::{RecordedLearner, RecordedSource};

use crate::Replica;

impl<S> Replica<S> {
    /// Records the source's own progress. Progress that is valid only together with an update must
    /// be passed to [`Self::apply_with_source`] instead.
    pub fn record_source(&mut self, source: RecordedSource) {
        self.checkpoint.source = source;
    }

    /// Records that the stream has no learner in the primary.
    pub fn clear_member(&mut self) {
        self.checkpoint.member = RecordedLearner::None;
    }

    /// Switches from the raft log to `source`, and drops the fields that describe a log entry. The
    /// index continues as a plain counter.
    pub fn leave_raft_log(&mut self, source: RecordedSource) {
        self.checkpoint.source = source;
        self.checkpoint.term = Term(0);
        self.checkpoint.fingerprint = None;
        self.checkpoint.etcd_versions = None;
    }

    /// Records that the primary is no longer known to be frozen.
    pub fn clear_freeze(&mut self) {
        self.checkpoint.frozen = None;
    }

    /// Raises the recorded backlog to the distance from the primary's `revision`.
    pub fn record_backlog_to(&mut self, revision: Revision) {
        let behind = self.checkpoint.distance_to(revision);
        self.checkpoint.backlog = self.checkpoint.backlog.max(behind);
    }
}
