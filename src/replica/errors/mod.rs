//! Why a write, a commit or the replication loop has ended.

pub(crate) mod commit_error;
pub(crate) mod follow_end;
pub(crate) mod write_error;
