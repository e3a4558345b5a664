//! Encodes and decodes the value of a stream's checkpoint key, in the current format and in those
//! of earlier etcd-syncer releases. Pure.

use etcd_syncer_base::etcd::fingerprint::Fingerprint;
use etcd_syncer_base::etcd::ids::{ClusterId, LeaseId, MemberId, RaftIndex, Revision, Term};
use etcd_syncer_base::etcd::pb::checkpointpb;
use etcd_syncer_base::etcd::version::Version;
use prost::Message as _;

use super::format::{CheckpointError, FORMAT, FORMAT_WITH_LEASES, FORMAT_WITHOUT_MERGED};
use super::source::decode_mode;
use super::{
    Basis, Checkpoint, Deletion, LedgerExtent, Merged, Numbering, Phase, Promotion, RecordedSource,
};
use crate::pipeline::VersionRange;
use crate::pipeline::scope::{Prefixes, Rewrite};

const STREAMING: u32 = 1;
const INSTALLING_BY_LEDGER: u32 = 2;
const INSTALLING_BY_CONTENT: u32 = 3;
const INSTALLING_BY_REVISIONS: u32 = 4;

/// The value of a stream's checkpoint key: a checkpoint during replication, or a promotion record
/// afterwards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StreamRecord {
    Following(Checkpoint),
    Promoted(Promotion),
}

impl StreamRecord {
    pub fn decode(bytes: &[u8]) -> Result<Self, CheckpointError> {
        let mut record =
            checkpointpb::Checkpoint::decode(bytes).map_err(|_| CheckpointError::Bytes)?;
        let format = record.format;
        if !(FORMAT_WITH_LEASES..=FORMAT).contains(&format) {
            let version = record.version;
            return Err(CheckpointError::Format { format, version });
        }
        if record.encoded_len() != bytes.len() {
            return Err(CheckpointError::Unknown);
        }
        let crc = std::mem::take(&mut record.crc);
        if checksum(&record) != crc {
            return Err(CheckpointError::Bytes);
        }
        let promotion = record.promotion.take();
        let checkpoint = Checkpoint::of(record)?;
        match promotion {
            None => Ok(Self::Following(checkpoint)),
            Some(promotion) => Promotion::of(checkpoint, promotion).map(Self::Promoted),
        }
    }

    /// The last replicated position, also after a promotion.
    pub fn checkpoint(&self) -> &Checkpoint {
        match self {
            Self::Following(checkpoint) => checkpoint,
            Self::Promoted(promotion) => &promotion.checkpoint,
        }
    }

    /// True once a promotion has opened the cluster for clients.
    pub fn is_open(&self) -> bool {
        matches!(self, Self::Promoted(promotion) if promotion.is_open())
    }

    pub fn promotion(self) -> Option<Promotion> {
        match self {
            Self::Following(_) => None,
            Self::Promoted(promotion) => Some(promotion),
        }
    }
}

impl Checkpoint {
    pub fn encode(&self) -> Vec<u8> {
        self.encode_with(None)
    }

    pub(super) fn encode_with(&self, promotion: Option<checkpointpb::Promotion>) -> Vec<u8> {
        let ids = |members: &[MemberId]| members.iter().map(|id| id.0).collect();
        let target = match self.phase {
            Phase::Streaming => (RaftIndex(0), Term(0)),
            Phase::Installing { index, term, .. } => (index, term),
        };
        // Earlier releases reject this format, print the version string, and advise emptying the
        // standby. The warning in that string keeps an operator from doing so after a promotion.
        let mut version = env!("CARGO_PKG_VERSION").to_owned();
        if promotion.is_some() {
            version += " (WHICH HAS PROMOTED THIS CLUSTER: IT IS A PRIMARY NOW, DELETE NO KEYS)";
        }
        let record = checkpointpb::Checkpoint {
            format: FORMAT,
            promotion,
            source: self.source.encode(),
            primary_cluster_id: self.primary.0,
            member_id: self.member.stored_id().0,
            index: self.index.0,
            term: self.term.0,
            members: Some(checkpointpb::Members {
                voters: ids(&self.voters),
                learners: ids(&self.learners),
            }),
            revision: self.revision.0,
            compact_revision: self.compact_revision.0,
            phase: match self.phase {
                Phase::Streaming => STREAMING,
                Phase::Installing { basis, .. } => match basis {
                    Basis::Ledger => INSTALLING_BY_LEDGER,
                    Basis::Content => INSTALLING_BY_CONTENT,
                    Basis::Revisions => INSTALLING_BY_REVISIONS,
                },
            },
            writer: self.writer,
            batch: self.batch,
            ledger: Some(self.ledger.encode()),
            target_index: target.0.0,
            target_term: target.1.0,
            ending_lease: self.detaching.unwrap_or_default().0,
            scope: encode_scope(&self.scope),
            crc: 0,
            version,
            detaching: u32::from(self.detaching.is_some()),
            time: self.time,
            // `to_string` drops a pre-release suffix. Pre-releases have no apply rules, so a stored
            // one would halt every later instance, even after the member was upgraded.
            releases: self
                .etcd_versions
                .map_or_else(Vec::new, |VersionRange { lowest, highest }| {
                    vec![lowest.to_string(), highest.to_string()]
                }),
            frozen_by: self.frozen.unwrap_or_default().0,
            holder: self.holder.clone(),
            aligned: u32::from(self.is_aligned()),
            fingerprint: self.fingerprint.map(|Fingerprint(number)| number),
            held_before: self.index_before_reset.0,
            deletion: self.deletion.as_ref().map(Deletion::encode),
            resync: u32::from(self.resync),
            merged: self.merged().map(Merged::encode),
            backlog: self.backlog,
            meant_for: match self.numbering {
                Numbering::Aligned { meant_for, .. } => meant_for.unwrap_or_default(),
                Numbering::Own => 0,
            },
        };
        let crc = checksum(&record);
        checkpointpb::Checkpoint { crc, ..record }.encode_to_vec()
    }

    /// Decodes the checkpoint of an active stream. A promotion record is an error, so that no
    /// writer can overlook it.
    pub fn decode(bytes: &[u8]) -> Result<Self, CheckpointError> {
        match StreamRecord::decode(bytes)? {
            StreamRecord::Following(checkpoint) => Ok(checkpoint),
            StreamRecord::Promoted(_) => Err(CheckpointError::Promoted),
        }
    }

    fn of(record: checkpointpb::Checkpoint) -> Result<Self, CheckpointError> {
        let installing = |basis| Phase::Installing {
            index: RaftIndex(record.target_index),
            term: Term(record.target_term),
            basis,
        };
        let phase = match record.phase {
            STREAMING => Phase::Streaming,
            INSTALLING_BY_LEDGER => installing(Basis::Ledger),
            INSTALLING_BY_CONTENT => installing(Basis::Content),
            INSTALLING_BY_REVISIONS => installing(Basis::Revisions),
            other => return Err(CheckpointError::Phase(other)),
        };
        let numbering = decode_numbering(&record);
        let ledger = LedgerExtent::decode(&record.ledger.ok_or(CheckpointError::Bytes)?)?;
        let members = record.members.ok_or(CheckpointError::Bytes)?;
        let ids = |members: Vec<u64>| members.into_iter().map(MemberId).collect();
        Ok(Self {
            source: RecordedSource::decode(record.source),
            primary: ClusterId(record.primary_cluster_id),
            member: MemberId(record.member_id).into(),
            index: RaftIndex(record.index),
            term: Term(record.term),
            voters: ids(members.voters),
            learners: ids(members.learners),
            revision: Revision(record.revision),
            compact_revision: Revision(record.compact_revision),
            phase,
            writer: record.writer,
            batch: record.batch,
            ledger,
            detaching: (record.detaching != 0 || record.format == FORMAT_WITH_LEASES)
                .then_some(LeaseId(record.ending_lease)),
            scope: record.scope.map(decode_scope).unwrap_or_default(),
            time: record.time,
            etcd_versions: decode_etcd_versions(&record.releases)?,
            frozen: Some(MemberId(record.frozen_by)).filter(|member| member.0 != 0),
            holder: record.holder,
            numbering,
            fingerprint: record.fingerprint.map(Fingerprint),
            index_before_reset: RaftIndex(record.held_before),
            deletion: record.deletion.as_ref().map(Deletion::decode).transpose()?,
            resync: record.resync != 0,
            backlog: record.backlog,
        })
    }
}

fn decode_numbering(record: &checkpointpb::Checkpoint) -> Numbering {
    if record.aligned == 0 {
        return Numbering::Own;
    }
    let first = Revision(1);
    let last = Revision(record.revision);
    Numbering::Aligned {
        merged: match record.format {
            ..=FORMAT_WITHOUT_MERGED => Some(Merged { first, last }),
            _ => record.merged.map(Merged::decode),
        },
        meant_for: Some(record.meant_for).filter(|revision| *revision != 0),
    }
}

fn decode_etcd_versions(releases: &[String]) -> Result<Option<VersionRange>, CheckpointError> {
    let release = |text: &str| Version::parse(text).ok_or(CheckpointError::Unknown);
    match releases {
        [] => Ok(None),
        [lowest, highest] => {
            let lowest = release(lowest)?;
            let highest = release(highest)?;
            Ok(Some(VersionRange { lowest, highest }))
        }
        _ => Err(CheckpointError::Unknown),
    }
}

/// The record's `crc` field must be 0.
fn checksum(record: &checkpointpb::Checkpoint) -> u32 {
    crc32c::crc32c(&record.encode_to_vec())
}

fn encode_scope(scope: &Prefixes) -> Option<checkpointpb::Scope> {
    let Prefixes { include, exclude, rewrite, mode } = scope;
    let rewrite = rewrite.iter().map(|Rewrite { from, to }| {
        let from = from.clone();
        let to = to.clone();
        checkpointpb::Rewrite { from, to }
    });
    (*scope != Prefixes::default()).then(|| checkpointpb::Scope {
        include: include.clone(),
        exclude: exclude.clone(),
        rewrite: rewrite.collect(),
        is_shared: mode.is_shared(),
        is_of_nodes: mode.traits().has_node_paths,
    })
}

fn decode_scope(scope: checkpointpb::Scope) -> Prefixes {
    let mode = decode_mode(&scope);
    let rewrite = scope.rewrite.into_iter();
    Prefixes {
        mode,
        include: scope.include,
        exclude: scope.exclude,
        rewrite: rewrite.map(|checkpointpb::Rewrite { from, to }| Rewrite { from, to }).collect(),
    }
}

#[cfg(test)]
#[path = "codec_tests.rs"]
mod tests;
