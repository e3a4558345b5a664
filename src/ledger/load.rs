//! Rebuilds the primary's state from the records of a ledger. Pure.

use bytes::Bytes;

use super::part;
use super::record::{self, Kind, RecordError};
use super::roll::Ledger;
use crate::etcd::ids::LeaseId;
use crate::etcd::range::KeyRange;
use crate::ledger::checkpoint::LedgerExtent;
use crate::pipeline::reserved;
use crate::pipeline::resolve::{Position, PrimaryState, ResolverSettings};

/// Why a ledger cannot be used. The remedy is to install a snapshot of the primary.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Damaged {
    #[error("the ledger's record {} is missing", String::from_utf8_lossy(.0))]
    Missing(Bytes),
    #[error("the ledger's record {}: {}", String::from_utf8_lossy(.0), .1)]
    Record(Bytes, RecordError),
}

#[derive(Debug)]
pub struct Loaded {
    /// The primary state at the checkpoint.
    pub state: PrimaryState,
    pub ledger: Ledger,
}

/// The ranges whose keys a journal deletes.
pub fn deletes_of(key: &Bytes, number: u64, record: &[u8]) -> Result<Vec<KeyRange>, Damaged> {
    let body = record::open(Kind::Journal { number }, record);
    let part = body.and_then(|body| part::decode(&body));
    let (change, _) = part.map_err(|error| Damaged::Record(key.clone(), error))?;
    Ok(change.deletes.iter().cloned().collect())
}

/// Reads the records in the order of their keys: first the base, then the journals.
#[derive(Debug)]
pub struct Loader {
    ledger: Ledger,
    state: PrimaryState,
    /// The numbers of the next chunk and the next journal.
    chunks: u32,
    journals: u64,
    /// Keys without a lease are left out.
    only_leased: bool,
}

impl Loader {
    /// A loader for the ledger that a checkpoint at `position` names.
    #[must_use]
    pub fn new(
        stream: &str,
        place: LedgerExtent,
        settings: ResolverSettings,
        position: Position,
    ) -> Self {
        Self {
            state: PrimaryState::new(settings, position),
            chunks: 0,
            journals: place.first_journal,
            ledger: Ledger::found(stream, place),
            only_leased: false,
        }
    }

    /// Leaves keys out that have no lease, which are most of them.
    #[must_use]
    pub fn without_other_keys(self) -> Self {
        Self {
            only_leased: true,
            ..self
        }
    }

    /// The key of the record that it needs next; None if it has all.
    #[must_use]
    pub fn next_key(&self) -> Option<Bytes> {
        let (stream, place) = (&self.ledger.stream, self.ledger.place());
        if self.chunks < place.base_chunks {
            return Some(reserved::ledger_chunk(
                stream,
                place.generation,
                self.chunks,
            ));
        }
        let is_left = self.journals < place.next_journal;
        is_left.then(|| reserved::ledger_journal(stream, self.journals))
    }

    /// Applies the record that lies under `key`.
    pub fn read(&mut self, key: &Bytes, record: &[u8]) -> Result<(), Damaged> {
        let expected = self.next_key();
        if expected.as_ref() != Some(key) {
            return Err(Damaged::Missing(expected.unwrap_or_default()));
        }
        let bytes = u64::try_from(record.len()).unwrap_or(u64::MAX);
        let kind = if self.chunks < self.ledger.place().base_chunks {
            let number = u64::from(self.chunks);
            self.chunks += 1;
            self.ledger.base_bytes += bytes;
            let generation = self.ledger.place().generation;
            Kind::Chunk { generation, number }
        } else {
            let number = self.journals;
            self.journals += 1;
            self.ledger.journal_bytes += bytes;
            Kind::Journal { number }
        };
        let change = record::open(kind, record).and_then(|body| part::decode(&body));
        let (mut change, not_carried) =
            change.map_err(|error| Damaged::Record(key.clone(), error))?;
        if let Some(users) = not_carried {
            self.ledger.not_carried = users;
        }
        if self.only_leased {
            let others = change
                .puts
                .extract_if(.., |_, row| row.meta.lease == LeaseId(0));
            // One of them may have had a lease before.
            for (key, _) in others.filter(|(key, _)| self.state.key(key).is_some()) {
                change.deletes.insert(KeyRange::single(&key));
            }
        }
        self.state.apply(&change);
        Ok(())
    }

    /// The state, and the ledger to go on with.
    pub fn finish(mut self) -> Result<Loaded, Damaged> {
        if let Some(key) = self.next_key() {
            return Err(Damaged::Missing(key));
        }
        self.state.applied_all();
        Ok(Loaded {
            state: self.state,
            ledger: self.ledger,
        })
    }
}
