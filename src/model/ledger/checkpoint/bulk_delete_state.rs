//! The checkpoint's record of a bulk deletion: an entry that deletes more keys than fit into one
//! transaction. Pure.
//!
//! The keys are attached to a temporary lease in the standby. Revoking that lease deletes all of
//! them in one revision.

use etcd_syncer_base::etcd::fingerprint::Fingerprint;
use etcd_syncer_base::etcd::ids::{LeaseId, RaftIndex, Revision, Term};
use etcd_syncer_base::etcd::pb::checkpointpb;

use super::CheckpointError;

/// A bulk deletion in progress, and the checkpoint's position once it has finished.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deletion {
    pub lease: LeaseId,
    /// True once every key is attached to the lease, which may already have been revoked.
    pub is_attached: bool,
    pub index: RaftIndex,
    pub term: Term,
    pub fingerprint: Fingerprint,
    /// The primary's revision after the entry.
    pub revision: Revision,
    /// The deleted keys are listed in the journals from the checkpoint's `next_journal` up to, but
    /// not including, this number.
    pub next_journal: u64,
}

impl Deletion {
    /// The lease id for deleting an entry's keys. It differs between instances and between entries,
    /// so that a delayed request cannot affect another deletion.
    pub fn lease_of(index: RaftIndex, writer: u64) -> LeaseId {
        let positive = (writer ^ index.0) & i64::MAX.cast_unsigned();
        LeaseId(positive.max(1).cast_signed())
    }

    pub(super) fn encode(&self) -> checkpointpb::Deletion {
        checkpointpb::Deletion {
            lease: self.lease.0,
            attached: u32::from(self.is_attached),
            index: self.index.0,
            term: self.term.0,
            fingerprint: self.fingerprint.0,
            revision: self.revision.0,
            next_journal: self.next_journal,
        }
    }

    pub(super) fn decode(record: &checkpointpb::Deletion) -> Result<Self, CheckpointError> {
        if record.lease == 0 {
            return Err(CheckpointError::Bytes);
        }
        Ok(Self {
            lease: LeaseId(record.lease),
            is_attached: record.attached != 0,
            index: RaftIndex(record.index),
            term: Term(record.term),
            fingerprint: Fingerprint(record.fingerprint),
            revision: Revision(record.revision),
            next_journal: record.next_journal,
        })
    }
}
