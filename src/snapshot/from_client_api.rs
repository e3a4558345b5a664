//! Builds a database from keys and leases that were read through the client API, so that the watch
//! source can install them like a snapshot. Pure.
//!
//! The database is compacted at its revision, and has no members, users or raft index.

use std::collections::BTreeMap;
use std::io::{self, Seek, Write};

use prost::Message as _;

use super::Contents;
use super::bbolt::BboltWriter;
use super::store::RecordKey;
use crate::etcd::ids::{LeaseId, RaftIndex, Revision};
use crate::etcd::pb::storagepb;

const EMPTY: [&str; 7] = [
    "alarm",
    "auth",
    "authRoles",
    "authUsers",
    "cluster",
    "members",
    "members_removed",
];

/// `records` yields encoded `KeyValue` messages, each with its mod revision, in ascending order of
/// that revision.
pub fn build_from_client_api<W: Write + Seek>(
    revision: Revision,
    records: impl Iterator<Item = io::Result<(Revision, Vec<u8>)>>,
    ttls: &BTreeMap<LeaseId, i64>,
    out: W,
) -> io::Result<W> {
    let mut writer = BboltWriter::new(out)?;
    let mut bucket = writer.bucket("key");
    let mut last = (Revision(0), 0);
    for record in records {
        let (modified, record) = record?;
        last = (modified, if last.0 == modified { last.1 + 1 } else { 0 });
        bucket.put(&RecordKey::encode(modified, last.1), &record)?;
    }
    bucket.finish()?;
    let mut leases: Vec<_> = ttls
        .iter()
        .map(|(id, &ttl)| storagepb::Lease { id: id.0, ttl })
        .collect();
    leases.sort_by_key(|lease| lease.id.to_be_bytes());
    let mut bucket = writer.bucket("lease");
    for lease in leases {
        bucket.put(&lease.id.to_be_bytes(), &lease.encode_to_vec())?;
    }
    bucket.finish()?;
    let mut bucket = writer.bucket("meta");
    for name in ["finishedCompactRev", "scheduledCompactRev"] {
        bucket.put(name.as_bytes(), &RecordKey::encode(revision, 0))?;
    }
    bucket.finish()?;
    for name in EMPTY {
        writer.bucket(name).finish()?;
    }
    writer.finish()
}

impl Contents {
    /// True if [`build_from_client_api`] built the database, which then has no information about
    /// the primary's users.
    #[must_use]
    pub fn is_from_client_api(&self) -> bool {
        self.raft.index == RaftIndex(0) && self.cluster.members.is_empty()
    }
}
