//! The rule for when a batch is full, and the other reasons for which a batch ends before the next
//! update. `pipeline::deferred_batches` decides how long a batch that has not ended may wait. Pure.

use etcd_syncer_base::etcd::ids::Revision;

use super::batch::Batch;
use super::update::Update;
use super::write::Size;

/// The limits for one transaction on the standby.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchLimits {
    /// The maximum operations per batch, excluding the checkpoint. A larger revision is written
    /// alone.
    pub batch_ops_max: usize,
    /// The maximum size of a batch's operations and journal record. A larger revision is written
    /// alone.
    pub batch_bytes_max: usize,
    /// The standby's `--max-txn-ops`, which limits the length of each list in a transaction.
    pub txn_ops_max: usize,
}

/// What to do when an update touches a key that the open batch already writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HistoryMode {
    /// End the batch, so that the standby's history has every state of the key.
    Keep,
    /// Write only the last state.
    Last,
}

impl BatchLimits {
    fn is_exceeded_by(&self, size: Size) -> bool {
        size.ops > self.batch_ops_max || size.bytes > self.batch_bytes_max
    }
}

impl Batch {
    /// True if this batch must be written before `update` is added. For an aligned standby, `end`
    /// is the last revision that the batch may contain.
    pub(super) fn must_end_before(
        &self,
        update: &Update,
        limits: &BatchLimits,
        end: Option<Revision>,
        history: HistoryMode,
    ) -> bool {
        let change = &update.change;
        let revision = update.position.revision;
        let Some(last) = self.revision() else {
            return false;
        };
        // This also applies to a revision without a net effect.
        if let Some(end) = end.filter(|_| revision > last) {
            // A standby that is ahead has already passed the needed revision, and only realigns by
            // merging.
            let is_needed = end == Revision(i64::MAX) && self.needs_revision().is_some();
            if last >= end || is_needed || self.puts_and_deletes_a_key(change) {
                return true;
            }
            // Written alone, entries without a revision would add one to an aligned standby.
            if end == revision && self.size().ops == 0 {
                return false;
            }
        }
        let is_full = limits.is_exceeded_by(self.size_with(change));
        let loses_history = history == HistoryMode::Keep && self.drops_a_state(change);
        let mixes_auth_and_keys = if change.has_auth_changes() {
            self.size().ops > 0
        } else {
            self.change().has_auth_changes() && change.has_writes(&self.scope) && end.is_none()
        };
        mixes_auth_and_keys || !change.is_empty() && (is_full || loses_history)
    }
}
