//! Decodes etcd's `.snap` files, which contain the membership of a raft snapshot but no v3 keys.
//! Pure.
//!
//! # Source
//! etcd `server/etcdserver/api/snap/snapshotter.go`, `Read`.

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{MemberId, RaftIndex, Term};
use etcd_syncer_base::etcd::member::Member;
use etcd_syncer_base::etcd::pb::{raftpb, storagepb};
use etcd_syncer_base::etcd::wal::number_pair;
use etcd_syncer_base::text::{Message, message};
use prost::Message as _;

use super::v2_store;
use crate::raft::learner::{Membership, conf_state_to_raft};

/// The file name `<term>-<index>.snap`: the term and index of the last entry, each as 16
/// hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SnapName {
    pub term: Term,
    pub index: RaftIndex,
}

#[derive(Clone, Debug, PartialEq)]
pub struct SnapFile {
    pub conf_state: raftpb::ConfState,
    /// The members according to the v2 store.
    pub members: Vec<Member>,
    /// Removed members, whose ids are never reused.
    pub removed: Vec<MemberId>,
}

const EMPTY: &str = "the file is empty";

impl SnapName {
    /// Parses a file name. Returns `None` for any other file, such as a snapshot that etcd has
    /// renamed (`.broken`) or a database (`.snap.db`).
    pub fn parse(name: &str) -> Option<Self> {
        let (term, index) = number_pair(name.strip_suffix(".snap")?)?;
        Some(Self { term: Term(term), index: RaftIndex(index) })
    }
}

impl std::fmt::Display for SnapName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:016x}-{:016x}.snap", self.term.0, self.index.0)
    }
}

impl SnapFile {
    pub fn decode(name: SnapName, file: Bytes) -> Result<Self, Message> {
        let undecodable = |what: &'static str| {
            move |error: prost::DecodeError| message!["cannot decode {what}: {error}"]
        };
        let file = storagepb::SnapFile::decode(file).map_err(undecodable("the file"))?;
        if file.data.is_empty() || file.crc == 0 {
            return Err(EMPTY.into());
        }
        let computed = crc32c::crc32c(&file.data);
        if computed != file.crc {
            let stated = file.crc;
            return Err(message![
                "checksum mismatch: computed {computed:08x}, expected {stated:08x}"
            ]);
        }
        let snapshot = raftpb::Snapshot::decode(file.data).map_err(undecodable("the snapshot"))?;
        let metadata = snapshot.metadata.ok_or(EMPTY)?;
        let index = RaftIndex(metadata.index);
        let term = Term(metadata.term);
        if (index, term) != (name.index, name.term) {
            return Err(message![
                "the file contains the snapshot of index {index}, term {term}, which does not \
                 match its name"
            ]);
        }
        let tree = v2_store::parse(&snapshot.data)?;
        Ok(Self {
            conf_state: metadata.conf_state.unwrap_or_default(),
            members: tree.members,
            removed: tree.removed,
        })
    }

    /// The ids come from raft's configuration, the URLs from the v2 store.
    pub fn membership(&self) -> Membership {
        let state = &self.conf_state;
        let is_member =
            |id: MemberId| state.voters.contains(&id.0) || state.learners.contains(&id.0);
        let members = self.members.iter().filter(|member| is_member(member.id));
        Membership::new(members.cloned(), &conf_state_to_raft(state))
            .with_removed(self.removed.iter().copied())
    }
}
