//! An entry that deletes more keys than one transaction can name. Pure.
//!
//! The keys are attached to a lease of the stream's own, and its end deletes all of them in one
//! revision.

use super::{Checkpoint, CheckpointError, Phase};
use crate::etcd::fingerprint::Fingerprint;
use crate::etcd::ids::{LeaseId, RaftIndex, Revision, Term};
use crate::etcd::pb::checkpointpb;

/// A deletion that is under way, and the checkpoint's position once it is done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deletion {
    pub lease: LeaseId,
    /// Every key is attached to the lease, which may have ended already.
    pub is_attached: bool,
    pub index: RaftIndex,
    pub term: Term,
    pub fingerprint: Fingerprint,
    /// The primary's, after the entry.
    pub revision: Revision,
    /// The ledger's journals up to this one name the keys.
    pub next_journal: u64,
}

impl Deletion {
    /// The lease for an entry. No other process and no other entry has the same one, so that a
    /// request that arrives late finds no other deletion.
    #[must_use]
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

impl Checkpoint {
    /// The lease of the deletion has ended.
    pub fn finish_deletion(&mut self) {
        let Some(done) = self.deletion.take() else {
            return;
        };
        // Otherwise a snapshot is due, regardless of the keys.
        if self.phase == Phase::Streaming {
            self.index = done.index;
            self.term = done.term;
            self.fingerprint = Some(done.fingerprint);
            self.revision = done.revision;
            self.ledger.next_journal = done.next_journal;
        }
        if self.held_before <= self.index {
            self.held_before = RaftIndex(0);
        }
    }
}
