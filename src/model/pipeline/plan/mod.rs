//! The last stage of the pipeline: groups updates into batches that fit one transaction on the
//! standby. `update`, `batch` and `write` contain the data types, `batch_limits` decides when a
//! batch is full, `new_candidates` keeps the order of locks, `txn_nesting` fits writes into
//! `--max-txn-ops`, `compaction` maps compactions to the standby, and `auth` plans auth
//! calls. Pure.
//!
//! Users and roles cannot be changed in a transaction, so consecutive auth changes form a batch of
//! their own. They are applied after all earlier batches, and before their own batch is written. On
//! an aligned standby that batch also contains the next revision, because every transaction there
//! must correspond to a revision of the primary.
//!
//! A batch contains only whole revisions of the primary, and only their net effect. The standby
//! therefore never deletes and puts one key in the same revision; a compaction at exactly that
//! revision would destroy the key in etcd 3.5 to 3.7.

pub mod auth;
mod batch;
mod batch_limits;
mod compaction;
mod new_candidates;
mod txn_nesting;
mod update;
mod write;

pub use batch::Batch;
pub use batch_limits::{BatchLimits, HistoryMode};
pub use compaction::{CompactionPolicy, RevisionMap};
pub use txn_nesting::{Nested, capacity, enough_txn_ops, list_max, nest};
pub use update::{Update, UpdateOrigin};
pub use write::{Put, Size, Write};

use std::sync::Arc;

use etcd_syncer_base::etcd::ids::{RaftIndex, Revision};
use etcd_syncer_base::text::{Message, message};

use crate::pipeline::resolve::PrimaryState;
use crate::pipeline::scope::Scope;

#[derive(Debug)]
pub struct Planner {
    limits: BatchLimits,
    /// The number of operations that fit in one transaction next to the checkpoint and the journal.
    capacity: usize,
    scope: Arc<Scope>,
    open: Batch,
    /// For an aligned standby, the last revision that a batch may contain.
    end: Option<Revision>,
}

impl Planner {
    pub fn new(limits: BatchLimits, scope: Arc<Scope>) -> Self {
        let capacity = capacity(list_max(limits.txn_ops_max));
        Self {
            capacity,
            limits: BatchLimits { batch_ops_max: limits.batch_ops_max.min(capacity), ..limits },
            open: Batch::new(&scope, None),
            scope,
            end: None,
        }
    }

    /// For an aligned standby, ends the batch at `end`: the standby's next revision, or a later one
    /// in order to merge revisions. Even then, the creation and the deletion of one key never share
    /// a batch, which keeps create revisions distinct. Creating a key with a lease also ends a
    /// merged batch, because locks and elections depend on its create revision. `merges_leased`
    /// disables that when it would be too slow; a lock's candidates then keep only their order.
    pub fn align(&mut self, end: Option<Revision>, merges_leased: bool) {
        self.end = end;
        self.open.merges_leased = merges_leased;
    }

    /// Adds the next update to the open batch, or returns it if the batch must be written first.
    /// `latest` is the primary's state after this update or a later one, if it is known.
    pub fn push(
        &mut self,
        update: Update,
        history: HistoryMode,
        latest: Option<&PrimaryState>,
    ) -> Result<Option<Update>, Message> {
        let ops = update.change.writes(&self.scope).count();
        // A revision with only deletes does not have to fit in one transaction.
        let fits = ops <= self.capacity || !update.change.has_puts(&self.scope);
        let must_end = self.open.reorders_a_lock(&update.change, latest)
            || self.open.must_end_before(&update, &self.limits, self.end, history);
        if must_end || !fits && !self.open.updates().is_empty() {
            return Ok(Some(update));
        }
        if !fits {
            return Err(self.too_large(update.position.index, ops));
        }
        self.open.add(update);
        Ok(None)
    }

    /// The error for a revision that does not fit in any transaction on the standby.
    fn too_large(&self, index: RaftIndex, ops: usize) -> Message {
        let capacity = self.capacity;
        let txn_ops_max = self.limits.txn_ops_max;
        let enough = enough_txn_ops(ops);
        message![
            "cannot build a batch: entry {index} changes {ops} keys or ranges in one revision, but \
             one transaction on the standby can contain at most {capacity}",
            hint = "raise `--max-txn-ops` on the standby to {enough} (currently {txn_ops_max})"
        ]
        .with_id("revision-too-large")
    }

    pub fn open(&self) -> &Batch {
        &self.open
    }

    /// Takes the open batch, or returns `None` if it is empty.
    pub fn take(&mut self) -> Option<Batch> {
        let batch = std::mem::replace(&mut self.open, Batch::new(&self.scope, None));
        (!batch.updates().is_empty()).then_some(batch)
    }
}

#[cfg(test)]
mod lock_order_tests;
#[cfg(test)]
mod tests;
