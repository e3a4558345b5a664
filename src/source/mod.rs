//! The sources of changes.

pub mod files;
pub mod raft;
pub mod watch;
pub mod zookeeper;
