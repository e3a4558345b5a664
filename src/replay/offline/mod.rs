//! The primary's log without a running primary: data directories of its members, and captured logs.
//!
//! ```text
//!  data directory --MemberDir--> log, snapshots, how far it was committed
//!        one or several --Recovery--> which entries count --> those after a checkpoint
//! ```
//!
//! No single file records the true commit index: a member's own may lag behind writes that clients
//! saw succeed. With a majority of the voters, their best log by raft's election rule holds every
//! committed entry. With fewer, entries beyond the known commit index are undetermined: they are
//! listed, and not applied by default.
//!
//! This holds for directories as their members left them. One from an old backup has forgotten
//! entries that its member had acknowledged, and counts as a voter all the same: nothing in it
//! shows that. Such a copy must not be named together with others.
//!
//! Everything but `files` and `member` is pure.
//!
//! # Source
//! etcd `server/etcdserver/bootstrap.go`, `server/etcdserver/api/snap/snapshotter.go`,
//! `server/storage/backend.go`; raft `raft.go`, `raftLog.isUpToDate`.

mod committed;
mod effects;
mod election;
mod error;
mod files;
mod member;
mod recovery;
mod snap;
mod store;

#[cfg(test)]
mod tests;

pub use committed::{committed, with_members};
pub use effects::{Compared, Effects};
pub use election::{Candidate, Election, decide};
pub use error::RecoveryError;
pub use files::MemberDatabase;
pub use member::{MemberDir, restored_at};
pub use recovery::{CommitEvidence, Recovery, Undetermined};
pub use snap::{SnapError, SnapFile, SnapName};
