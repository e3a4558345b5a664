//! A ZooKeeper tree as the source of a stream: each node becomes a key, without a lease.
//!
//! ```text
//!  client    sessions, watches, reads                          IO, with a pure codec
//!    |
//!  mirror    which nodes to read, which keys to write          pure
//!    |       identity: is it the same tree?  hold: are too many gone?
//!    |
//!  follow    one step at a time into `Replica::apply`          IO
//! ```
//!
//! The keys are always shared with other writers ([`crate::replica::standby::shared`]). [`check`]
//! compares both sides from another process, and [`request`] carries an operator's word to the
//! running one.

pub mod check;
pub mod client;
mod follow;
mod hold;
mod identity;
mod mirror;
pub mod path;
pub mod request;
#[cfg(test)]
mod tests;
mod view;
mod walk;
mod write;

use std::time::Duration;

pub use follow::follow;
pub use view::{HeldDeletions, ZooKeeperView};

use crate::etcd::ids::ClusterId;

/// Stands in checkpoints for the cluster id that ZooKeeper lacks: "zk".
pub const CLUSTER: ClusterId = ClusterId(0x7a6b);

#[derive(Clone, Debug)]
pub struct ZooKeeperSettings {
    pub ensemble: client::Ensemble,
    /// How long deletions in bulk are held back; zero for not at all.
    pub hold_deletions: Duration,
    /// The time between comparisons within one session; zero for none.
    pub compare_every: Duration,
    pub logs_events: bool,
}
