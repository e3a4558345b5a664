//! The errors for entries that cannot be decoded.

use crate::etcd::ids::RaftIndex;
use crate::etcd::schema::DEPTH_MAX;
use crate::text::{Command, Message, ToMessage, message};

/// An entry that cannot be decoded. Always halts the stream, as continuing would skip the entry's
/// effect.
///
/// The messages never contain a value, a name or a secret from the entry.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_message())]
pub struct EntryError {
    pub index: RaftIndex,
    pub problem: DecodeProblem,
}

impl ToMessage for EntryError {
    fn to_message(&self) -> Message {
        let Self { index, problem } = self;
        let cause = message!["decode entry {index}: {problem}"];
        if *problem != DecodeProblem::TooDeep {
            return cause;
        }
        message![
            cause,
            ", which etcd-syncer cannot evaluate. Stop this process, save a snapshot of the \
             primary, install it with ",
            Command::syncer("replay --snapshot FILE --primary-cluster-id ID"),
            ", and restart. For etcd 3.4 use resync instead, once the leader has compacted its \
             raft log past the entry"
        ]
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeProblem {
    /// The raft entry type is neither normal nor conf change.
    #[error(
        "entry type {kind} ({name}) is not known; \
         check whether this version of etcd-syncer supports the primary's release"
    )]
    EntryType { kind: u32, name: &'static str },
    /// An unknown field, a field with the wrong wire type, or malformed bytes.
    #[error(
        "{finding}; check whether this version of etcd-syncer supports the primary's release, \
         and if it does, compare the entry on the primary's members with etcd-dump-logs"
    )]
    Content {
        /// The location and kind of the problem, without any of the entry's content.
        finding: String,
    },
    #[error("its transactions are nested more than {} levels deep", DEPTH_MAX / 2)]
    TooDeep,
    /// All fields are known, but re-encoding the message gives a different length.
    #[error(
        "{message} is {given_bytes} bytes long and {encoded_bytes} when written again: a field is \
         repeated or written in a way that etcd does not use; inspect the entry with etcd-dump-logs"
    )]
    NotCanonical {
        message: &'static str,
        /// The length in the log.
        given_bytes: usize,
        /// The length that etcd's encoding would have.
        encoded_bytes: usize,
    },
    #[error(
        "the entry holds no request that is known; \
         check whether this version of etcd-syncer supports the primary's release"
    )]
    NoRequest,
    #[error(
        "the entry holds several requests ({}), which no etcd release proposes; \
         inspect it with etcd-dump-logs",
        kinds.join(", ")
    )]
    SeveralRequests { kinds: Vec<&'static str> },
    #[error(
        "the {kind} request has no id, on which every etcd release crashes; \
         inspect the entry with etcd-dump-logs"
    )]
    NoId { kind: &'static str },
    /// A conf change type that etcd does not define.
    #[error(
        "conf change type {0} is not known; \
         check whether this version of etcd-syncer supports the primary's release"
    )]
    ConfChangeType(u32),
}
