//! Writes a database that is compacted at its revision, and has no members or raft index: for a
//! restore from the archive, and for the watch source, which installs it like a snapshot. Pure.

use std::collections::BTreeMap;
use std::io::{self, Seek, Write};

use etcd_syncer_base::etcd::ids::{LeaseId, RaftIndex, Revision};
use etcd_syncer_base::etcd::pb::storagepb;
use prost::Message as _;

use super::bbolt::BboltWriter;
use super::contents::{Compaction, Contents};
use super::store::{RecordKey, stored_role, stored_user};
use crate::pipeline::resolve::AuthState;

const EMPTY: [&str; 4] = ["alarm", "cluster", "members", "members_removed"];

/// `records` yields encoded `KeyValue` messages, each with its mod revision, in ascending order of
/// that revision.
pub fn write_compacted<W: Write + Seek>(
    revision: Revision,
    records: impl Iterator<Item = io::Result<(Revision, Vec<u8>)>>,
    ttls: &BTreeMap<LeaseId, i64>,
    auth: Option<&AuthState>,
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
        .map(|(id, &ttl)| storagepb::Lease { id: id.0, ttl, remaining_ttl: 0 })
        .collect();
    leases.sort_by_key(|lease| lease.id.to_be_bytes());
    let mut bucket = writer.bucket("lease");
    for lease in leases {
        bucket.put(&lease.id.to_be_bytes(), &lease.encode_to_vec())?;
    }
    bucket.finish()?;
    let at = Some(revision);
    write_meta(&mut writer, Compaction { scheduled: at, finished: at })?;
    write_auth_setting(&mut writer, auth)?;
    write_roles(&mut writer, auth)?;
    write_users(&mut writer, auth)?;
    for name in EMPTY {
        writer.bucket(name).finish()?;
    }
    writer.finish()
}

pub(super) fn write_roles<W: Write + Seek>(
    writer: &mut BboltWriter<W>,
    auth: Option<&AuthState>,
) -> io::Result<()> {
    let mut bucket = writer.bucket("authRoles");
    for (name, role) in auth.into_iter().flat_map(AuthState::roles) {
        bucket.put(name.as_bytes(), &stored_role(name, role).encode_to_vec())?;
    }
    bucket.finish()
}

pub(super) fn write_meta<W: Write + Seek>(
    writer: &mut BboltWriter<W>,
    compaction: Compaction,
) -> io::Result<()> {
    let mut bucket = writer.bucket("meta");
    if let Some(finished) = compaction.finished {
        bucket.put(b"finishedCompactRev", &RecordKey::encode(finished, 0))?;
    }
    if let Some(scheduled) = compaction.scheduled {
        bucket.put(b"scheduledCompactRev", &RecordKey::encode(scheduled, 0))?;
    }
    bucket.finish()
}

pub(super) fn write_auth_setting<W: Write + Seek>(
    writer: &mut BboltWriter<W>,
    auth: Option<&AuthState>,
) -> io::Result<()> {
    let mut bucket = writer.bucket("auth");
    if let Some(auth) = auth {
        bucket.put(b"authEnabled", &[u8::from(auth.is_enabled())])?;
        bucket.put(b"authRevision", &auth.revision().to_be_bytes())?;
    }
    bucket.finish()
}

pub(super) fn write_users<W: Write + Seek>(
    writer: &mut BboltWriter<W>,
    auth: Option<&AuthState>,
) -> io::Result<()> {
    let mut bucket = writer.bucket("authUsers");
    for (name, user) in auth.into_iter().flat_map(AuthState::users) {
        let stored =
            stored_user(name, user).ok_or_else(|| io::Error::other("a password has no hash"))?;
        bucket.put(name.as_bytes(), &stored.encode_to_vec())?;
    }
    bucket.finish()
}

impl Contents {
    /// True if the watch source built the database, which then has no information about
    /// the primary's users.
    pub fn is_from_client_api(&self) -> bool {
        self.raft.index == RaftIndex(0) && self.cluster.members.is_empty()
    }
}
