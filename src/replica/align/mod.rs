//! Keeps an aligned standby at the primary's revision numbers. `aligner` tracks them. The
//! directory also contains the decision between exact replay and merging, chains of transactions,
//! padding, and deferred entries. The replication loop and snapshot installation call it.
//!
//! ```text
//!   primary  .. 7  8  9  10 11 12 13     one transaction per revision; as a last resort,
//!   standby  .. 7  8  9  -  -  12 13     some are merged, with padding in their place
//! ```
//!
//! Keys are written first and padding afterwards. Until the padding is written, the standby "owes"
//! revisions, and batches continue to be merged. The checkpoint records the merged revisions, and a
//! promotion compacts past them.

pub(super) mod aligner;
pub(super) mod chain;
pub(super) mod deferred_entries;
pub(super) mod detect_inexact_batch;
pub(super) mod merge_policy;
pub(super) mod missing_revisions;
pub(super) mod padding;
pub(super) mod record_backlog;
pub(super) mod replay_rate;
mod write_padding;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RevisionMode {
    /// Keep the primary's revisions, if the standby started with them.
    Same,
    /// Use the standby's own revisions, as few as possible.
    Any,
}
