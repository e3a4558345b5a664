//! Reads the primary's raft log without a running primary, from its members' data directories and
//! from captured logs. This directory parses one member's files, and decides which entries of
//! several members' logs are committed.
//!
//! ```text
//!  data directory --MemberDir--> log, snapshots, commit index
//!        one or several --Recovery--> committed entries --> those after a checkpoint
//! ```
//!
//! No single file records the true commit index: a member's own may lag behind writes that clients
//! saw succeed. Given a majority of the voters, the log that wins raft's election rule contains
//! every committed entry. With fewer, entries beyond the known commit index are undetermined: they
//! are listed, but not applied by default.
//!
//! This is true of directories as their members left them. A directory from an old backup lacks
//! entries that its member had acknowledged, yet counts as a voter, and nothing in it reveals that.
//! Such a copy must not be combined with other directories.
//!
//! Only `snap_dir` and `member_dir` do IO.
//!
//! # Source
//! etcd `server/etcdserver/bootstrap.go`, `server/etcdserver/api/snap/snapshotter.go`,
//! `server/storage/backend.go`; raft `raft.go`, `raftLog.isUpToDate`.

mod choose_log;
mod committed_entries;
mod convert_entry;
mod effects;
mod error;
mod member_dir;
mod snap_dir;
mod snap_file;
mod v2_store;

#[cfg(test)]
mod tests;

pub use choose_log::{Candidate, Election, EntryId, VoterChange, decide};
pub use committed_entries::{LocatedDatabase, Recovery, Undetermined};
pub use convert_entry::with_members;
pub use effects::{ComparedKeys, OfflineResolver};
pub use error::ResumeError;
pub(super) use error::unfinished_installation;
pub use member_dir::{MemberDir, restored_at};
pub use snap_dir::MemberDatabase;
pub use snap_file::{SnapFile, SnapName};
