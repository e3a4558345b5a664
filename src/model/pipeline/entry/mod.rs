//! The first stage of the pipeline: decodes committed raft entries into typed operations for the
//! resolver. `op` defines the operations, and `decode` parses them.
//! Pure.
//!
//! An entry that is not fully understood is rejected: see [`decode`].

mod decode;
mod op;
mod password;

#[cfg(test)]
mod tests;

pub use decode::decode;
pub use etcd_syncer_base::etcd::schema::StrippedParts;
pub use op::{Entry, Header, Op};
pub use password::{storable_fingerprint, without_password};

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{RaftIndex, Term};
use etcd_syncer_base::etcd::pb::raftpb;

/// A committed raft entry as the learner delivers it, not yet decoded.
#[derive(Clone, PartialEq, Eq)]
pub struct Committed {
    /// Consecutive entries have consecutive indexes.
    pub index: RaftIndex,
    /// Never decreases from one entry to the next.
    pub term: Term,
    /// The raft entry type: 0 is normal and 1 is a conf change. The decoder rejects all others.
    pub kind: u32,
    pub data: Bytes,
}

impl From<raftpb::Entry> for Committed {
    fn from(entry: raftpb::Entry) -> Self {
        Self {
            index: RaftIndex(entry.index),
            term: Term(entry.term),
            kind: entry.r#type,
            data: entry.data,
        }
    }
}

impl std::fmt::Debug for Committed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { index, term, kind, data } = self;
        write!(f, "entry {index} (term {term}, type {kind}, {} bytes)", data.len())
    }
}
