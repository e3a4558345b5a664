//! The part of the standby's keyspace that is ours. Pure.
//!
//! It is never replicated from a primary that has such keys itself, never deleted by a replayed
//! range delete, and no part of a comparison.

use bytes::Bytes;

use crate::etcd::range::KeyRange;

/// Everything that we keep in a standby begins with this.
pub const PREFIX: &str = "-etcd-syncer-meta-/";

#[must_use]
pub fn range() -> KeyRange {
    KeyRange::prefix(&Bytes::from_static(PREFIX.as_bytes()))
}

/// Everything of a stream begins with this.
#[must_use]
pub fn stream_prefix(stream: &str) -> String {
    format!("{PREFIX}{stream}/")
}

/// The name of the stream that a reserved key belongs to, if it belongs to one.
#[must_use]
pub fn stream_of(key: &[u8]) -> Option<&str> {
    let rest = key.strip_prefix(PREFIX.as_bytes())?;
    let end = rest.iter().position(|byte| *byte == b'/')?;
    std::str::from_utf8(rest.get(..end)?).ok()
}

#[must_use]
pub fn checkpoint_key(stream: &str) -> Bytes {
    format!("{PREFIX}{stream}/checkpoint").into()
}

/// Up to format 5 a promotion deleted the checkpoint, and left a record here.
#[must_use]
pub fn promotion_key(stream: &str) -> Bytes {
    format!("{PREFIX}{stream}/promotion").into()
}

/// Exists while the cluster is open for clients, so that load balancers can route by it. Its value
/// is the time of opening in seconds since 1970: of two clusters, the later one has the clients.
#[must_use]
pub fn open_key(stream: &str) -> Bytes {
    format!("{PREFIX}{stream}/open").into()
}

/// Exists while the old primary of a promoted cluster is to be guarded, and says how.
#[must_use]
pub fn guard_key(stream: &str) -> Bytes {
    format!("{PREFIX}{stream}/guard").into()
}

/// A key that asks the process of a stream to compare and mend the standby, and that is gone once
/// that is done.
#[must_use]
pub fn repair_key(stream: &str) -> Bytes {
    format!("{PREFIX}{stream}/repair").into()
}

/// A key without meaning, written to raise the revision.
#[must_use]
pub fn padding_key(stream: &str) -> Bytes {
    format!("{PREFIX}{stream}/padding").into()
}

/// The private copies that a stream with a shared scope keeps of its keys.
#[must_use]
pub fn copies(stream: &str) -> KeyRange {
    KeyRange::prefix(&format!("{PREFIX}{stream}/copy/").into())
}

/// Everything that a stream's ledger ever had.
#[must_use]
pub fn ledger(stream: &str) -> KeyRange {
    KeyRange::prefix(&format!("{PREFIX}{stream}/ledger/").into())
}

/// The point up to which all stray writes are repaired. It lies in the ledger's range, so that it
/// is deleted with the ledger when a former primary becomes a standby again.
#[must_use]
pub fn verified_key(stream: &str) -> Bytes {
    format!("{PREFIX}{stream}/ledger/verified").into()
}

/// The chunks of the bases of all generations.
#[must_use]
pub fn ledger_bases(stream: &str) -> KeyRange {
    KeyRange::prefix(&format!("{PREFIX}{stream}/ledger/base/").into())
}

/// The chunks of one generation's base.
#[must_use]
pub fn ledger_base(stream: &str, generation: u64) -> KeyRange {
    KeyRange::prefix(&format!("{PREFIX}{stream}/ledger/base/{generation:016x}/").into())
}

#[must_use]
pub fn ledger_chunk(stream: &str, generation: u64, chunk: u32) -> Bytes {
    format!("{PREFIX}{stream}/ledger/base/{generation:016x}/{chunk:08x}").into()
}

#[must_use]
pub fn ledger_journal(stream: &str, number: u64) -> Bytes {
    format!("{PREFIX}{stream}/ledger/journal/{number:016x}").into()
}

/// The changes that precede the journal with this number, one by one.
#[must_use]
pub fn ledger_group(stream: &str, number: u64) -> Bytes {
    format!("{PREFIX}{stream}/ledger/group/{number:016x}").into()
}
