//! The outcome of one entry.

use super::change::Change;
use crate::etcd::ids::{RaftIndex, Revision};
use crate::etcd::range::KeyRange;

#[derive(Clone, Debug, PartialEq)]
pub struct Resolved {
    pub index: RaftIndex,
    /// The primary's after the entry: one more than before it, or the same.
    pub revision: Revision,
    /// -1 before the first compaction.
    pub compact_revision: Revision,
    /// The kind of request, for counters and messages.
    pub kind: &'static str,
    pub outcome: EntryOutcome,
    /// Every deleted range held a key, and every put has a value.
    pub change: Change,
    /// Set if some members may have done otherwise. The change is the majority's.
    pub disagreement: Option<Disagreement>,
}

/// An entry that not all members of the primary applied alike, though they agree on its content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Disagreement {
    pub cause: Cause,
    /// The keys on which members may differ since, ascending in each view of the entry.
    pub keys: Vec<KeyRange>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// Only the member that proposed a Txn looks at the Ranges at its top level.
    TopLevelRange,
    /// A member's layers of alarms depend on when it started.
    AlarmLayers,
    /// A member may still see the record that the requester had before it got role root.
    FormerRecord,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryOutcome {
    /// It changed keys, leases, users, roles, alarms, the revision or the compact revision. A Txn
    /// that puts a new key and deletes it again makes a revision without any change of keys.
    Effect,
    /// It changed nothing, for this reason; the reason is a fixed phrase.
    None(&'static str),
}
