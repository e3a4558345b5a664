//! The raft source.

pub mod capture;
pub mod fetch_snapshot;
pub mod learner;
