//! The names of the keys that etcd-syncer stores in a standby, shared by the replica, the ledger
//! and the operator commands. Pure.
//!
//! These keys are never replicated from a primary that has such keys itself, never deleted by a
//! replayed range delete, and excluded from comparisons.

use bytes::Bytes;
use etcd_syncer_base::etcd::range::KeyRange;

/// The prefix of every key that etcd-syncer stores in a standby for itself.
pub const PREFIX: &str = "-etcd-syncer-meta-/";

pub fn range() -> KeyRange {
    KeyRange::prefix(&Bytes::from_static(PREFIX.as_bytes()))
}

pub fn is_reserved(key: &[u8]) -> bool {
    key.starts_with(PREFIX.as_bytes())
}

/// The prefix of all reserved keys of one stream.
pub fn stream_prefix(stream: &str) -> String {
    format!("{PREFIX}{stream}/")
}

/// The stream that a reserved key belongs to, if any.
pub fn stream_of(key: &[u8]) -> Option<&str> {
    let rest = key.strip_prefix(PREFIX.as_bytes())?;
    let end = rest.iter().position(|byte| *byte == b'/')?;
    std::str::from_utf8(rest.get(..end)?).ok()
}

pub fn checkpoint_key(stream: &str) -> Bytes {
    format!("{PREFIX}{stream}/checkpoint").into()
}

/// Up to checkpoint format 5, a promotion deleted the checkpoint and stored a record in this key.
pub fn promotion_key(stream: &str) -> Bytes {
    format!("{PREFIX}{stream}/promotion").into()
}

/// Exists while the cluster accepts clients, so that load balancers can route by it. The value is
/// the Unix time, in seconds, at which the cluster was opened: if both clusters have the key,
/// clients belong to the more recent one.
pub fn open_key(stream: &str) -> Bytes {
    format!("{PREFIX}{stream}/open").into()
}

/// The other site's `open`, or the value that a switchover is about to give it. A choice of this
/// site comes after that time, even if the other site is lost and a clock is wrong.
pub fn other_open_key(stream: &str) -> Bytes {
    format!("{PREFIX}{stream}/other-open").into()
}

/// Exists while the old primary of a promoted cluster must be guarded. The value is a
/// `GuardPolicy`.
pub fn guard_key(stream: &str) -> Bytes {
    format!("{PREFIX}{stream}/guard").into()
}

/// The name of the site for which the stream's records were written. Under another name, they came
/// with a backup of that site.
pub fn site_key(stream: &str) -> Bytes {
    format!("{PREFIX}{stream}/site").into()
}

/// Requests the running instance to compare and repair the standby. Deleted once that is done.
pub fn repair_key(stream: &str) -> Bytes {
    format!("{PREFIX}{stream}/repair").into()
}

/// Written only to advance the standby's revision; the value is meaningless.
pub fn padding_key(stream: &str) -> Bytes {
    format!("{PREFIX}{stream}/padding").into()
}

/// The range in which a stream with a shared scope stores private copies of its keys.
pub fn copies(stream: &str) -> KeyRange {
    KeyRange::prefix(&format!("{PREFIX}{stream}/copy/").into())
}

/// Stores the `OwnershipRecord` of a shared stream whose scope has had keys of an unknown owner.
pub fn ownership_key(stream: &str) -> Bytes {
    format!("{PREFIX}{stream}/ownership").into()
}

/// Stores the `SharedMark` of a stream. It lies outside the stream's records, and outlasts them.
pub fn shared_mark_key(stream: &str) -> Bytes {
    format!("{PREFIX}shared={stream}").into()
}

pub fn shared_marks() -> KeyRange {
    KeyRange::prefix(&shared_mark_key(""))
}

/// Exists while a ZooKeeper stream doubts that the servers have the tree that it has replicated.
/// After a move, the name of this key shows that, although the checkpoint's value is lost.
pub fn other_tree_key(stream: &str) -> Bytes {
    format!("{PREFIX}{stream}/other-tree").into()
}

/// The value of [`other_tree_key`] if the doubt has come with a move. Otherwise it is empty.
pub const OTHER_TREE_BEFORE_MOVE: Bytes = Bytes::from_static(b"moved");

/// Stores the `KeyDecision` of a shared stream about the keys of the stream `other`.
pub fn decision_key(stream: &str, other: &str) -> Bytes {
    format!("{PREFIX}{stream}/decision/{other}").into()
}

/// Exists once the shared stream `heir` has taken over the keys that the ledger of the stream
/// `promoted` assigns to it. Deleted with that ledger.
pub fn inherited_key(promoted: &str, heir: &str) -> Bytes {
    format!("{PREFIX}{promoted}/ledger/inherited/{heir}").into()
}

/// Stores the status addresses of the stream's instances, separated by commas.
pub fn status_key(stream: &str) -> Bytes {
    format!("{PREFIX}{stream}/status").into()
}

/// Stores the options of a stream with a partial scope that commands must honour too.
pub fn options_key(stream: &str) -> Bytes {
    format!("{PREFIX}{stream}/options").into()
}

/// An empty key that says that the standby had users or roles of its own at the first contact.
pub fn own_users_key(stream: &str) -> Bytes {
    format!("{PREFIX}{stream}/own-users").into()
}

/// Stores which primary owns which users and roles. It belongs to no stream.
pub fn owners_key() -> Bytes {
    format!("{PREFIX}owners").into()
}

/// The range of all ledger keys of a stream, of every generation.
pub fn ledger(stream: &str) -> KeyRange {
    KeyRange::prefix(&format!("{PREFIX}{stream}/ledger/").into())
}

/// Stores the point up to which all stray writes have been repaired. The key is inside the ledger's
/// range so that it is deleted with the ledger when a former primary becomes a standby again.
pub fn verified_key(stream: &str) -> Bytes {
    format!("{PREFIX}{stream}/ledger/verified").into()
}

/// Stores the Unix time, in decimal, up to which the standby was last verified to have the
/// primary's writes. Deleted with the ledger.
pub fn in_sync_key(stream: &str) -> Bytes {
    format!("{PREFIX}{stream}/ledger/in-sync").into()
}

/// Stores the `HistorySample` of the primary that a promotion replaced. Deleted with the ledger.
pub fn sample_key(stream: &str) -> Bytes {
    format!("{PREFIX}{stream}/ledger/sample").into()
}

/// The range in which a promotion keeps the value of a lock's candidate, between deleting the key
/// and creating it again. Deleted with the ledger.
pub fn saved_candidates(stream: &str) -> KeyRange {
    KeyRange::prefix(&format!("{PREFIX}{stream}/ledger/candidate/").into())
}

/// The base chunks of all generations.
pub fn ledger_bases(stream: &str) -> KeyRange {
    KeyRange::prefix(&format!("{PREFIX}{stream}/ledger/base/").into())
}

/// The base chunks of one generation.
pub fn ledger_base(stream: &str, generation: u64) -> KeyRange {
    KeyRange::prefix(&format!("{PREFIX}{stream}/ledger/base/{generation:016x}/").into())
}

pub fn ledger_chunk(stream: &str, generation: u64, chunk: u32) -> Bytes {
    format!("{PREFIX}{stream}/ledger/base/{generation:016x}/{chunk:08x}").into()
}

pub fn ledger_journal(stream: &str, number: u64) -> Bytes {
    format!("{PREFIX}{stream}/ledger/journal/{number:016x}").into()
}

/// The individual changes that precede the journal record `number`.
pub fn ledger_group(stream: &str, number: u64) -> Bytes {
    format!("{PREFIX}{stream}/ledger/group/{number:016x}").into()
}
