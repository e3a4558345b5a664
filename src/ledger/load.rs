//! Rebuilds the primary's state from the records of a ledger. Pure.

use bytes::Bytes;

use super::record::{self, Kind, RecordError};
use super::roll::Ledger;
use super::{group, part};
use crate::etcd::ids::LeaseId;
use crate::etcd::range::KeyRange;
use crate::ledger::checkpoint::LedgerExtent;
use crate::pipeline::reserved;
use crate::pipeline::resolve::{Change, Position, PrimaryState, ResolverSettings};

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

/// Reads the records in order: first the base, then the journals, then a group.
#[derive(Debug)]
pub struct Loader {
    ledger: Ledger,
    state: PrimaryState,
    /// The numbers of the next chunk and the next journal.
    chunks: u32,
    journals: u64,
    /// The group is still to be read.
    needs_group: bool,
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
            needs_group: place.grouped > 0,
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
        if self.journals < place.next_journal {
            return Some(reserved::ledger_journal(stream, self.journals));
        }
        let group = || reserved::ledger_group(stream, place.next_journal);
        self.needs_group.then(group)
    }

    /// Applies the record that lies under `key`.
    pub fn read(&mut self, key: &Bytes, record: &[u8]) -> Result<(), Damaged> {
        let expected = self.next_key();
        if expected.as_ref() != Some(key) {
            return Err(Damaged::Missing(expected.unwrap_or_default()));
        }
        let change = self.decode(record);
        let mut change = change.map_err(|error| Damaged::Record(key.clone(), error))?;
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

    fn decode(&mut self, record: &[u8]) -> Result<Change, RecordError> {
        let (place, bytes) = (self.ledger.place().clone(), record.len() as u64);
        let kind = if self.chunks < place.base_chunks {
            let (generation, number) = (place.generation, u64::from(self.chunks));
            self.chunks += 1;
            self.ledger.base_bytes += bytes;
            Kind::Chunk { generation, number }
        } else if self.journals < place.next_journal {
            let number = self.journals;
            self.journals += 1;
            self.ledger.journal_bytes += bytes;
            Kind::Journal { number }
        } else {
            let number = place.next_journal;
            let body = record::open(Kind::Group { number }, record)?;
            self.ledger.grouped = group::merged(&body, place.grouped)?;
            self.needs_group = false;
            return Ok(self.ledger.grouped.clone());
        };
        let (change, not_carried) = part::decode(&record::open(kind, record)?)?;
        if let Some(users) = not_carried {
            self.ledger.not_carried = users;
        }
        Ok(change)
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
