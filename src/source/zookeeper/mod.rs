//! The ZooKeeper source: replicates each node of a tree as a key without a lease.
//!
//! ```text
//!  client    sessions, watches, reads                          IO, with a pure codec
//!    |
//!  mirror    which nodes to read, which keys to write          pure
//!    |       checks: is it the same tree? are too many nodes gone?
//!    |
//!  follow    one step at a time into `Replica::apply`          IO
//! ```
//!
//! The keys are always shared with other writers ([`crate::standby::shared`]). [`check`]
//! compares both sides from a separate process, and [`request`] passes an operator's request to the
//! running instance.

pub mod check;
pub mod control;
mod deletion_guard;
mod follow;
mod mirror;
mod read_queue;
mod status;
#[cfg(test)]
mod tests;
mod tree_identity;
mod write;

use std::time::Duration;

pub use follow::follow;
pub use status::{HeldDeletions, ZooKeeperView};

use crate::etcd::ids::ClusterId;

/// The cluster id used in checkpoints, as ZooKeeper has none: "zk" in ASCII.
pub const CLUSTER: ClusterId = ClusterId(0x7a6b);

#[derive(Clone, Debug)]
pub struct ZooKeeperSettings {
    pub ensemble: crate::zookeeper::Ensemble,
    /// How long mass deletions are held back; zero disables the hold.
    pub hold_deletions: Duration,
    /// The interval between full comparisons within one session; zero disables them.
    pub compare_every: Duration,
    pub logs_events: bool,
}
