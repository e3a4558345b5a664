//! Collects updates into batches that a standby can take. Pure.
//!
//! Users and roles are not changed by a transaction. Entries that change them come in batches of
//! their own, as many in a row as there are: their result is applied before the batch is written,
//! and everything before them is written by then. Only for an aligned standby the next revision is
//! in that batch, too, as it gets no transaction without one.
//!
//! A batch holds whole primary revisions only. Within one revision only the net effect is written,
//! so the standby never holds a delete and a put of one key in one revision: a compaction exactly
//! there would destroy the key in etcd 3.5 to 3.7.

pub mod auth;
mod batch;
mod compaction;
mod nest;
mod update;
mod write;

pub use batch::Batch;
pub use compaction::{CompactionPolicy, Milestones};
pub use nest::{Nested, capacity, enough_txn_ops, list_max, nest};
pub use update::{Update, UpdateOrigin};
pub use write::{Put, Size, Write};

use std::sync::Arc;

use crate::etcd::ids::{RaftIndex, Revision};
use crate::pipeline::scope::Scope;

/// The limits of one transaction of the standby.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchLimits {
    /// Operations in a batch, beside the checkpoint. A single larger revision still goes alone.
    pub batch_ops_max: usize,
    /// Bytes of the operations in a batch and of its journal. A single larger revision still goes
    /// alone.
    pub batch_bytes_max: usize,
    /// The standby's `--max-txn-ops`: the longest list in one transaction.
    pub txn_ops_max: usize,
}

/// The policy for a batch that touches a key for the second time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HistoryMode {
    /// End the batch there, so that the standby shows each state of each key.
    Keep,
    /// Write only the last state.
    Last,
}

/// A revision that no transaction of the standby can take.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "entry {index} changes {ops} keys or ranges in one revision, and one transaction of the standby \
     takes {capacity} at most: raise `--max-txn-ops` on the standby to {} (it is {txn_ops_max})",
    enough_txn_ops(*ops)
)]
pub struct TooLarge {
    pub index: RaftIndex,
    pub ops: usize,
    pub capacity: usize,
    pub txn_ops_max: usize,
}

#[derive(Debug)]
pub struct Planner {
    limits: BatchLimits,
    /// Operations that one transaction can carry beside the checkpoint and the journal.
    capacity: usize,
    scope: Arc<Scope>,
    open: Batch,
    /// Where batches end at the latest, if the standby has the primary's revisions.
    end: Option<Revision>,
}

impl Planner {
    #[must_use]
    pub fn new(limits: BatchLimits, scope: Arc<Scope>) -> Self {
        let capacity = capacity(list_max(limits.txn_ops_max));
        Self {
            capacity,
            limits: BatchLimits {
                batch_ops_max: limits.batch_ops_max.min(capacity),
                ..limits
            },
            open: Batch::new(&scope, None),
            scope,
            end: None,
        }
    }

    /// The standby has the primary's revisions, and a batch ends with this one: the standby's next,
    /// or a later one to merge the revisions before it. Then every end and every beginning of a key
    /// still goes into a revision of its own, which keeps create revisions apart. So does the
    /// creation of a key with a lease, as locks and elections go by its revision, unless that would
    /// take too long: then `merges_leased`.
    pub fn align(&mut self, end: Option<Revision>, merges_leased: bool) {
        self.end = end;
        self.open.merges_leased = merges_leased;
    }

    /// Adds the next entry to the open batch, or returns it if the batch must go first.
    pub fn push(
        &mut self,
        update: Update,
        history: HistoryMode,
    ) -> Result<Option<Update>, TooLarge> {
        let ops = update.change.writes(&self.scope).count();
        // Deletes alone need not go by a transaction.
        let fits = ops <= self.capacity || !update.change.has_puts(&self.scope);
        if self.goes_first(&update, history) || !fits && !self.open().is_empty() {
            return Ok(Some(update));
        }
        if !fits {
            return Err(TooLarge {
                index: update.position.index,
                ops,
                capacity: self.capacity,
                txn_ops_max: self.limits.txn_ops_max,
            });
        }
        self.open.add(update);
        Ok(None)
    }

    /// True if the open batch must be written before this entry.
    fn goes_first(&self, update: &Update, history: HistoryMode) -> bool {
        let (open, change, revision) = (&self.open, &update.change, update.position.revision);
        let Some(last) = open.revision() else {
            return false;
        };
        // Also for a revision without a net effect.
        if let Some(end) = self.end.filter(|_| revision > last) {
            // A standby that is ahead is past the needed revision, and stays ahead unless it
            // merges.
            let is_needed = end == Revision(i64::MAX) && open.needs_revision().is_some();
            if last >= end || is_needed || open.hides_a_lifetime(change) {
                return true;
            }
            // Entries without a revision would cost an aligned standby one if they went alone.
            if end == revision && open.size().ops == 0 {
                return false;
            }
        }
        let Size { ops, bytes } = open.size_with(change);
        let is_full = ops > self.limits.batch_ops_max || bytes > self.limits.batch_bytes_max;
        let hides = history == HistoryMode::Keep && open.hides_a_state(change);
        let is_apart = if change.has_users() {
            open.size().ops > 0
        } else {
            open.change().has_users() && change.has_writes(&self.scope) && self.end.is_none()
        };
        is_apart || !change.is_empty() && (is_full || hides)
    }

    #[must_use]
    pub fn open(&self) -> &[Update] {
        self.open.updates()
    }

    /// The open batch; None if it holds no entry.
    pub fn take(&mut self) -> Option<Batch> {
        let batch = std::mem::replace(&mut self.open, Batch::new(&self.scope, None));
        (!batch.updates().is_empty()).then_some(batch)
    }
}

#[cfg(test)]
mod tests;
