//! Decodes the five WAL record types: metadata, entry, hard state, CRC and snapshot. Pure.

use bytes::Bytes;

use super::error::RecordProblem;
use crate::etcd::ids::{ClusterId, MemberId, RaftIndex, Term};
use crate::etcd::pb::{raftpb, storagepb};
use crate::etcd::version::Version;

/// The member that wrote the log. The same in every file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Metadata {
    pub member: MemberId,
    pub cluster: ClusterId,
}

/// raft's persistent state besides the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    pub term: Term,
    /// 0 for no vote in this term.
    pub vote: MemberId,
    /// May lag behind the member's real commit index.
    pub commit: RaftIndex,
}

/// Marks a raft snapshot that the member created or received. The log before it may be missing.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Snapshot {
    /// Index of the last entry that the snapshot includes.
    pub index: RaftIndex,
    /// Term of that entry.
    pub term: Term,
    /// The voters and learners at that index; written since etcd 3.5.
    pub conf_state: Option<raftpb::ConfState>,
    /// The etcd version that applies the following entries. Only etcd-syncer's captures have this
    /// field.
    pub etcd_version: Option<Version>,
}

/// A decoded record with a valid checksum.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum WalRecord {
    Metadata(Metadata),
    Entry(raftpb::Entry),
    State(HardState),
    /// Starts a file, and carries the checksum of all earlier files.
    Crc,
    Snapshot(Snapshot),
}

pub(super) const METADATA: i64 = 1;
pub(super) const ENTRY: i64 = 2;
pub(super) const STATE: i64 = 3;
/// The only record type whose checksum does not cover its own data.
pub(super) const CRC: i64 = 4;
pub(super) const SNAPSHOT: i64 = 5;

/// A sanity limit on indexes and terms.
const NUMBER_MAX: u64 = u64::MAX >> 1;

impl WalRecord {
    pub(super) fn of(envelope: storagepb::Record) -> Result<Self, RecordProblem> {
        let data = envelope.data;
        match envelope.r#type {
            METADATA => {
                let message: storagepb::Metadata = decode("the metadata", data)?;
                Ok(Self::Metadata(Metadata {
                    member: MemberId(message.node_id),
                    cluster: ClusterId(message.cluster_id),
                }))
            }
            ENTRY => {
                let entry: raftpb::Entry = decode("the entry", data)?;
                check_number_limit("an entry's index", entry.index)?;
                check_number_limit("an entry's term", entry.term)?;
                if entry.index == 0 {
                    return Err(RecordProblem::Number("an entry's index", 0));
                }
                Ok(Self::Entry(entry))
            }
            STATE => {
                let message: storagepb::HardState = decode("the state", data)?;
                Ok(Self::State(HardState {
                    term: Term(check_number_limit("a term", message.term)?),
                    vote: MemberId(message.vote),
                    commit: RaftIndex(check_number_limit("a commit index", message.commit)?),
                }))
            }
            CRC => Ok(Self::Crc),
            SNAPSHOT => {
                let message: storagepb::WalSnapshot = decode("the snapshot record", data)?;
                let release = &message.etcd_version;
                let release = (!release.is_empty())
                    .then(|| {
                        Version::parse(release).ok_or(RecordProblem::EtcdVersion(release.clone()))
                    })
                    .transpose()?;
                Ok(Self::Snapshot(Snapshot {
                    index: RaftIndex(check_number_limit("a snapshot's index", message.index)?),
                    term: Term(check_number_limit("a snapshot's term", message.term)?),
                    conf_state: message.conf_state,
                    etcd_version: release,
                }))
            }
            unknown => Err(RecordProblem::RecordType(unknown)),
        }
    }
}

impl Snapshot {
    pub(super) fn to_message(&self) -> storagepb::WalSnapshot {
        let release = self.etcd_version.map(|release| {
            let preview = if release.is_prerelease() { "-preview" } else { "" };
            format!("{release}{preview}")
        });
        storagepb::WalSnapshot {
            index: self.index.0,
            term: self.term.0,
            conf_state: self.conf_state.clone(),
            etcd_version: release.unwrap_or_default(),
        }
    }
}

fn decode<M: prost::Message + Default>(
    what: &'static str,
    data: Bytes,
) -> Result<M, RecordProblem> {
    M::decode(data).map_err(|error| RecordProblem::Undecodable { what, why: error.to_string() })
}

fn check_number_limit(what: &'static str, number: u64) -> Result<u64, RecordProblem> {
    if number > NUMBER_MAX {
        return Err(RecordProblem::Number(what, number));
    }
    Ok(number)
}

/// Decodes a record's outer message: type, checksum and data.
pub(super) fn envelope(bytes: Bytes) -> Result<storagepb::Record, RecordProblem> {
    decode("a record", bytes)
}
