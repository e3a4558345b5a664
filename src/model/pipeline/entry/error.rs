//! The errors for entries that cannot be decoded.

use etcd_syncer_base::etcd::ids::RaftIndex;
use etcd_syncer_base::etcd::schema::DEPTH_MAX;
use etcd_syncer_base::text::{Message, ToMessage, message};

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
        let cause = message!["cannot decode entry {index}: ", problem];
        if *problem != DecodeProblem::TooDeep {
            return cause;
        }
        message![cause, ", which etcd-syncer cannot evaluate"].with_id("nested-too-deeply")
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum DecodeProblem {
    /// The raft entry type is neither normal nor conf change.
    EntryType {
        kind: u32,
        name: &'static str,
    },
    /// An unknown field, a field with the wrong wire type, or malformed bytes.
    Content {
        /// The location and kind of the problem, without any of the entry's content.
        finding: String,
    },
    TooDeep,
    /// All fields are known, but re-encoding the message gives a different length.
    NotCanonical {
        message: &'static str,
        /// The length in the log.
        given_bytes: usize,
        /// The length that etcd's encoding would have.
        encoded_bytes: usize,
    },
    NoRequest,
    SeveralRequests {
        kinds: Vec<&'static str>,
    },
    NoId {
        kind: &'static str,
    },
    /// A conf change type that etcd does not define.
    ConfChangeType(u32),
}

impl ToMessage for DecodeProblem {
    fn to_message(&self) -> Message {
        match self {
            Self::EntryType { kind, name } => message![
                "unknown entry type {kind} ({name})",
                hint = "check that this version of etcd-syncer supports the primary's etcd version"
            ],
            Self::Content { finding } => message![
                "{finding}",
                hint = "check that this version of etcd-syncer supports the primary's etcd \
                        version. If it does, compare the entry across the primary's members with \
                        etcd-dump-logs"
            ],
            Self::TooDeep => message![format!(
                "its transactions are nested more than {} levels deep",
                DEPTH_MAX / 2
            )],
            Self::NotCanonical { message, given_bytes, encoded_bytes } => message![
                "{message} is {given_bytes} bytes long, but {encoded_bytes} when re-encoded: a \
                 field is repeated, or encoded in a way that etcd does not use",
                hint = "inspect the entry with etcd-dump-logs"
            ],
            Self::NoRequest => message![
                "the entry contains no known request",
                hint = "check that this version of etcd-syncer supports the primary's etcd version"
            ],
            Self::SeveralRequests { kinds } => message![
                format!(
                    "the entry contains several requests ({}), which no etcd version proposes",
                    kinds.join(", ")
                ),
                hint = "inspect the entry with etcd-dump-logs"
            ],
            Self::NoId { kind } => message![
                "the {kind} request has no id, which crashes every etcd version",
                hint = "inspect the entry with etcd-dump-logs"
            ],
            Self::ConfChangeType(kind) => message![
                "unknown conf change type {kind}",
                hint = "check that this version of etcd-syncer supports the primary's etcd version"
            ],
        }
    }
}
