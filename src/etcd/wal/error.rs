//! Errors from reading a WAL. Pure.

use crate::etcd::ids::{RaftIndex, Term};

/// The messages never quote the content of an entry.
#[derive(Debug, thiserror::Error)]
pub enum WalError {
    #[error("{what} {path}: {source}")]
    Io {
        what: &'static str,
        path: String,
        source: std::io::Error,
    },
    #[error(
        "{path} holds no WAL: name the data directory of an etcd member, or its member/wal folder"
    )]
    NoFiles { path: String },
    #[error("two WAL files have the sequence number {sequence}: leave the one that etcd wrote")]
    SameSequence { sequence: u64 },
    #[error("WAL file {file}, offset {offset}: {problem}")]
    Damaged {
        file: String,
        offset: u64,
        problem: RecordProblem,
    },
    #[error(
        "the WAL does not hold entry {wanted}; it holds {first} to {last}: begin with a snapshot \
         that reaches to {first} or further"
    )]
    EntryNotInLog {
        wanted: RaftIndex,
        first: RaftIndex,
        last: RaftIndex,
    },
    #[error("WAL file {file} changed while it was read: stop the member, or copy the files first")]
    Changed { file: String },
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordProblem {
    #[error("the file ends inside a length")]
    ShortLength,
    #[error("{0:02x?} is no length of a record")]
    Length([u8; 8]),
    #[error("a record of {record} bytes in the {left} bytes that are left of the file")]
    PastEndOfFile { record: u64, left: u64 },
    #[error("a record of {0} bytes, more than raft can carry")]
    TooLong(u64),
    #[error("checksum {computed:08x} instead of {stated:08x}")]
    Checksum { stated: u32, computed: u32 },
    #[error(
        "the file goes on from checksum {stated:08x}, and the file before it ends with {chain:08x}: \
         records at its end are missing, or the two do not belong together"
    )]
    BrokenCrcChain { chain: u32, stated: u32 },
    #[error("{what} does not decode: {why}")]
    Undecodable { what: &'static str, why: String },
    #[error("record type {0} is not known")]
    RecordType(i64),
    #[error("{0} is {1}")]
    Number(&'static str, u64),
    #[error("{0:?} is not a release of etcd")]
    EtcdVersion(String),
    #[error("the file does not begin with a checksum record")]
    NoHead,
    #[error("no record says which member wrote this log")]
    NoMetadata,
    #[error("the file is of another member or cluster than the files before it")]
    Metadata,
    #[error("entry {found} follows entry {last}, and no snapshot stands between")]
    Gap { last: RaftIndex, found: RaftIndex },
    #[error("entry {index} has term {term}, and the one before it {before}")]
    TermDecreases {
        index: RaftIndex,
        term: Term,
        before: Term,
    },
    #[error("more than {0} {1}: this is no log that etcd wrote")]
    TooMany(usize, &'static str),
}
