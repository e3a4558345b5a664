//! Turns the effects of consecutive entries into batches that a standby can take. Pure.
//!
//! ```text
//! Resolved -> Unit (cut to the scope) -> Batch (one transaction's worth)
//! ```
//!
//! Users and roles are not changed by a transaction. Entries that change them come in batches of
//! their own, as many in a row as there are: what they lead to is done before the batch is written,
//! and everything before them is written by then. Only for an aligned standby the next revision is
//! in that batch, too, as it gets no transaction without one.
//!
//! A batch holds whole primary revisions only. Within one revision only the net effect is written,
//! so the standby never holds a delete and a put of one key in one revision: a compaction exactly
//! there would destroy the key in etcd 3.5 to 3.7.

pub mod auth;
mod batch;
mod compaction;
mod journal;
mod nest;

pub use batch::{Batch, Unit, Write, weight};
pub use compaction::{CompactionPolicy, Milestones};
pub use journal::{Journal, weight as journal_weight};
pub use nest::{Nested, capacity, enough_txn_ops, list_max, nest};

use crate::etcd::ids::{RaftIndex, Revision};
use crate::etcd::range::KeyRange;
use crate::pipeline::resolve::{Changes, Put};
use crate::pipeline::scope::Scope;

/// What one transaction of the standby may hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Operations in a batch, beside the checkpoint. A single larger revision still goes alone.
    pub batch_ops_max: usize,
    /// Bytes of the operations in a batch and of its journal. A single larger revision still goes
    /// alone.
    pub batch_bytes_max: usize,
    /// The standby's `--max-txn-ops`: the longest list in one transaction.
    pub txn_ops_max: usize,
}

/// What to do when a batch touches a key for the second time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum History {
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
    /// The entry.
    pub index: RaftIndex,
    /// The operations it needs.
    pub ops: usize,
    /// How many fit.
    pub capacity: usize,
    /// The standby's limit.
    pub txn_ops_max: usize,
}

/// Collects entries into one batch at a time.
#[derive(Debug)]
pub struct Planner {
    limits: Limits,
    /// Operations that one transaction can carry beside the checkpoint and the journal.
    capacity: usize,
    open: Batch,
    /// Where batches end at the latest, if the standby has the primary's revisions.
    end: Option<Revision>,
}

impl Planner {
    /// A planner without a batch.
    #[must_use]
    pub fn new(limits: Limits) -> Self {
        let capacity = capacity(list_max(limits.txn_ops_max));
        Self {
            capacity,
            limits: Limits {
                batch_ops_max: limits.batch_ops_max.min(capacity),
                ..limits
            },
            open: Batch::default(),
            end: None,
        }
    }

    /// The standby has the primary's revisions, and a batch ends with this one: the standby's next,
    /// or a later one to merge what comes before it. Then every end and every beginning of a key
    /// still goes into a revision of its own, which keeps create revisions apart. So does the
    /// creation of a key with a lease, as locks and elections go by its revision, unless that would
    /// take too long: then `merges_leased`.
    pub fn align(&mut self, end: Option<Revision>, merges_leased: bool) {
        self.end = end;
        self.open.merges_leased = merges_leased;
    }

    /// Adds the next entry to the open batch, or returns it if the batch must go first.
    ///
    /// # Errors
    /// [`TooLarge`] if no transaction of the standby could hold the entry.
    pub fn push(&mut self, unit: Unit, history: History) -> Result<Option<Unit>, TooLarge> {
        if self.goes_first(&unit, history) {
            return Ok(Some(unit));
        }
        self.check_alone(&unit)?;
        self.open.add(unit);
        Ok(None)
    }

    /// True if the open batch must be written before this entry.
    fn goes_first(&self, unit: &Unit, history: History) -> bool {
        let (open, changes) = (&self.open, &unit.changes);
        let Some(last) = open.units().last() else {
            return false;
        };
        // Also for a revision without a net effect.
        if self.end.is_some_and(|end| open.ends_before(unit, end)) {
            return true;
        }
        // Entries without a revision would cost an aligned standby one if they went alone.
        let rides =
            self.end == Some(unit.revision) && last.revision < unit.revision && open.ops() == 0;
        if rides && self.check_alone(unit).is_ok() {
            return false;
        }
        // Each put may split a range of the batch in two, which adds one operation more.
        let ops = open.ops() + 2 * changes.puts.len() + changes.deletes.len();
        let bytes = open.bytes() + weight(changes) + journal_weight(&unit.delta);
        let is_full = ops > self.limits.batch_ops_max || bytes > self.limits.batch_bytes_max;
        let again = history == History::Keep && open.touches(changes);
        let is_apart = if unit.auth.is_empty() {
            open.changes_auth() && !changes.is_empty() && self.end.is_none()
        } else {
            open.ops() > 0
        };
        let is_carried = !changes.is_empty() || !unit.delta.is_empty();
        is_apart || is_carried && (is_full || again)
    }

    /// The entries in the open batch.
    #[must_use]
    pub fn open(&self) -> &[Unit] {
        self.open.units()
    }

    /// The open batch; None if it holds no entry.
    pub fn take(&mut self) -> Option<Batch> {
        let batch = std::mem::take(&mut self.open);
        (!batch.units().is_empty()).then_some(batch)
    }

    fn check_alone(&self, unit: &Unit) -> Result<(), TooLarge> {
        let changes = &unit.changes;
        let ops = changes.puts.len() + changes.deletes.len();
        // Deletes alone need not go by a transaction.
        if ops <= self.capacity || changes.puts.is_empty() {
            return Ok(());
        }
        let index = unit.index;
        let txn_ops_max = self.limits.txn_ops_max;
        Err(TooLarge {
            index,
            ops,
            capacity: self.capacity,
            txn_ops_max,
        })
    }
}

/// What changes of the primary's keys are to the standby: what is not in scope is left out, our own
/// keys among it, and the rest has the names that it has there.
#[must_use]
pub fn on_standby(changes: Changes, scope: &Scope) -> Changes {
    let rename = |put: Put| {
        let key = scope.to_standby(&put.key)?;
        Some(Put { key, ..put })
    };
    let mut puts: Vec<Put> = changes.puts.into_iter().filter_map(rename).collect();
    puts.sort_by(|a, b| a.key.cmp(&b.key));
    let deletes = changes.deletes.iter();
    let mut deletes: Vec<KeyRange> = deletes
        .flat_map(|range| scope.ranges_to_standby(range))
        .collect();
    deletes.sort_by(|a, b| a.start().cmp(b.start()));
    Changes { puts, deletes }
}

#[cfg(test)]
mod tests;
