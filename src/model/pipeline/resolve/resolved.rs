//! The result of resolving one entry, from which `Resolver` builds an update.

use etcd_syncer_base::etcd::ids::{RaftIndex, Revision};
use etcd_syncer_base::etcd::range::KeyRange;

use super::change::Change;

#[derive(Clone, Debug, PartialEq)]
pub struct Resolved {
    pub index: RaftIndex,
    /// The primary's revision after the entry. An entry adds at most one revision.
    pub revision: Revision,
    /// -1 before the first compaction.
    pub compact_revision: Revision,
    /// The request kind, for counters and messages.
    pub kind: &'static str,
    pub outcome: EntryOutcome,
    /// Every deleted range contained a key, and every put has a value.
    pub change: Change,
    /// Set if some members may have applied the entry differently. `change` is the majority's
    /// result.
    pub disagreement: Option<Disagreement>,
}

/// An entry that not all members of the primary applied in the same way.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Disagreement {
    pub cause: Cause,
    /// The keys on which members may differ from now on: those of one view, then those of the
    /// other.
    pub keys: Vec<KeyRange>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// Only the member that proposed a Txn checks its top-level Ranges.
    TopLevelRange,
    /// A member's alarm layers depend on when it last started.
    AlarmLayers,
    /// A member may still read the user's record from before the root role was granted.
    FormerRecord,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryOutcome {
    /// The entry changed keys, leases, users, roles, alarms, the revision or the compact revision.
    /// A Txn that puts a new key and deletes it again creates a revision without changing any key.
    Effect,
    /// The entry changed nothing. The reason is one of a fixed set of phrases.
    None(&'static str),
}
