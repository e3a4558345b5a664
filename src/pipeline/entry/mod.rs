//! Turns the bytes of committed entries into typed operations. Pure.
//!
//! An entry that is not understood completely is refused: see [`decode`].

mod decode;
mod error;
mod op;

#[cfg(test)]
mod tests;

pub use crate::etcd::schema::LeftOut;
pub use decode::decode;
pub use error::{DecodeProblem, EntryError};
pub use op::{Entry, Header, Op};

use bytes::Bytes;

use crate::etcd::ids::{RaftIndex, Term};

/// A committed entry as the learner hands it out, not yet understood.
#[derive(Clone, PartialEq, Eq)]
pub struct Committed {
    /// Its place in the log; consecutive entries have consecutive indexes.
    pub index: RaftIndex,
    /// Never falls from one entry to the next.
    pub term: Term,
    /// The entry type as logged: 0 normal, 1 conf change, anything else is refused by the decoder.
    pub kind: u32,
    pub data: Bytes,
}

impl std::fmt::Debug for Committed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self {
            index,
            term,
            kind,
            data,
        } = self;
        write!(
            f,
            "entry {index} (term {term}, type {kind}, {} bytes)",
            data.len()
        )
    }
}
