//! Errors from reading a WAL. Pure.

use crate::etcd::ids::{RaftIndex, Term};
use crate::text::{Message, ToMessage, message};

/// The messages never quote the content of an entry.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum WalError {
    NoFiles {
        path: String,
    },
    Damaged {
        file: String,
        offset: u64,
        problem: RecordProblem,
    },
    #[error(transparent)]
    Other(#[from] Message),
}

impl ToMessage for WalError {
    fn to_message(&self) -> Message {
        match self {
            Self::NoFiles { path } => message![
                "{path} contains no WAL",
                hint = "specify the data directory of an etcd member, or its member/wal directory"
            ],
            Self::Damaged { file, offset, problem } => {
                message!["WAL file {file}, offset {offset}: {problem}"]
            }
            Self::Other(why) => why.clone(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordProblem {
    #[error("the file ends inside a length field")]
    ShortLength,
    #[error("{0:02x?} is not a valid record length")]
    Length([u8; 8]),
    #[error("a record of {record} bytes exceeds the remaining {left} bytes of the file")]
    PastEndOfFile { record: u64, left: u64 },
    #[error("a record of {0} bytes exceeds raft's size limit")]
    TooLong(u64),
    #[error("checksum {computed:08x} instead of {stated:08x}")]
    Checksum { stated: u32, computed: u32 },
    #[error(
        "the file starts from checksum {stated:08x}, but the previous file ends with {chain:08x}: \
         the previous file is truncated, or the files are from different logs"
    )]
    BrokenCrcChain { chain: u32, stated: u32 },
    #[error("cannot decode {what}: {why}")]
    Undecodable { what: &'static str, why: String },
    #[error("unknown record type {0}")]
    RecordType(i64),
    #[error("{0} is {1}")]
    Number(&'static str, u64),
    #[error("{0:?} is not an etcd version")]
    EtcdVersion(String),
    #[error("the file does not start with a checksum record")]
    NoHead,
    #[error("no metadata record identifies the member that wrote this log")]
    NoMetadata,
    #[error("the file belongs to a different member or cluster than the previous files")]
    Metadata,
    #[error("entry {found} follows entry {last} without a snapshot between them")]
    Gap { last: RaftIndex, found: RaftIndex },
    #[error("entry {index} has term {term}, but the previous entry has term {before}")]
    TermDecreases { index: RaftIndex, term: Term, before: Term },
    #[error("more than {0} {1}: etcd did not write this log")]
    TooMany(usize, &'static str),
}
