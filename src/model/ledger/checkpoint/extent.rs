//! The checkpoint's pointer to the ledger records that make up the primary state. Pure.

use etcd_syncer_base::etcd::pb::checkpointpb;

use super::CheckpointError;

/// A sanity limit on generation and journal numbers: at a thousand per second, reaching it takes a
/// million years.
const NUMBER_MAX: u64 = 1 << 55;

/// Identifies the ledger's live records. All other ledger records are garbage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LedgerExtent {
    /// The generation of the base.
    pub generation: u64,
    /// The number of chunks in the base, which are numbered from 0.
    pub base_chunks: u32,
    /// The first journal to apply after the base.
    pub first_journal: u64,
    /// The number after the last journal.
    pub next_journal: u64,
    /// How many changes of the group numbered `next_journal` to apply after the journals.
    pub grouped: u32,
    /// The random bytes from which the key of all digests is derived.
    pub digest_key: [u8; 32],
}

impl LedgerExtent {
    pub fn empty(digest_key: [u8; 32]) -> Self {
        Self {
            generation: 0,
            base_chunks: 0,
            first_journal: 0,
            next_journal: 0,
            grouped: 0,
            digest_key,
        }
    }

    pub(super) fn encode(&self) -> checkpointpb::Ledger {
        checkpointpb::Ledger {
            generation: self.generation,
            base_chunks: self.base_chunks,
            first_journal: self.first_journal,
            next_journal: self.next_journal,
            grouped: self.grouped,
            digest_key: self.digest_key.to_vec().into(),
        }
    }

    pub(super) fn decode(ledger: &checkpointpb::Ledger) -> Result<Self, CheckpointError> {
        let highest = ledger.generation.max(ledger.next_journal);
        if ledger.first_journal > ledger.next_journal || highest > NUMBER_MAX {
            return Err(CheckpointError::Bytes);
        }
        Ok(Self {
            generation: ledger.generation,
            base_chunks: ledger.base_chunks,
            first_journal: ledger.first_journal,
            next_journal: ledger.next_journal,
            grouped: ledger.grouped,
            digest_key: (*ledger.digest_key).try_into().map_err(|_| CheckpointError::Bytes)?,
        })
    }
}
