//! The ZooKeeper source: replicates each node of a tree as a key without a lease.
//!
//! ```text
//!  zookeeper sessions, watches, reads                          IO, with a pure codec
//!    |
//!  mirror    which nodes to read, which keys to write          pure
//!    |       checks: is it the same tree? are too many nodes gone?
//!    |
//!  follow    one step at a time into `Replica::apply`          IO
//! ```
//!
//! The keys are always shared with other writers ([`etcd_syncer_replica::standby::shared`]).
//! [`check`] compares both sides from a separate process, and [`operator_requests`] passes an
//! operator's request to the running instance.

pub mod check;
mod deletion_guard;
mod follow;
mod mirror;
mod name_clash;
pub mod operator_requests;
mod read_queue;
pub mod session;
mod status;
mod status_rows;
#[cfg(test)]
mod tests;
mod tree_identity;
mod write;

pub use name_clash::name_clash;
pub use status::{HeldDeletions, ZooKeeperView};
