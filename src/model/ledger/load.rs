//! Rebuilds the primary state from the ledger's records when an instance resumes a stream. The
//! caller fetches the records. Pure.

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::LeaseId;
use etcd_syncer_base::etcd::pager::Landmarks;
use etcd_syncer_base::etcd::range::KeyRange;

use super::envelope::{self, Kind, RecordError};
use super::manifest::Ledger;
use super::{change_codec, group};
use crate::ledger::checkpoint::LedgerExtent;
use crate::pipeline::reserved;
use crate::pipeline::resolve::{Change, Position, PrimaryState, ResolverSettings};

/// Why a ledger cannot be used. The remedy is to install a snapshot of the primary.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LedgerDamage {
    #[error("ledger record {} is missing", String::from_utf8_lossy(.0))]
    Missing(Bytes),
    #[error("ledger record {}: {}", String::from_utf8_lossy(.0), .1)]
    Record(Bytes, RecordError),
}

#[derive(Debug)]
pub struct Loaded {
    /// The primary state at the checkpoint.
    pub state: PrimaryState,
    pub ledger: Ledger,
    /// Of all keys, including those that were skipped.
    pub landmarks: Landmarks,
}

impl Loaded {
    /// For a ledger without records.
    pub fn empty(state: PrimaryState, ledger: Ledger) -> Self {
        let landmarks = Landmarks::of(state.keys().map(|(key, _)| key));
        Self { state, ledger, landmarks }
    }
}

/// Returns the key ranges that a journal deletes.
pub fn deletes_of(key: &Bytes, number: u64, record: &[u8]) -> Result<Vec<KeyRange>, LedgerDamage> {
    let body = envelope::open(Kind::Journal { number }, record);
    let part = body
        .and_then(|body| change_codec::decode(&body))
        .map_err(|error| LedgerDamage::Record(key.clone(), error))?;
    Ok(part.change.deletes.iter().cloned().collect())
}

/// Consumes the records in order: the base's chunks, then the journals, then a group if there is
/// one.
#[derive(Debug)]
pub struct Loader {
    ledger: Ledger,
    state: PrimaryState,
    /// The numbers of the next chunk and the next journal.
    chunks: u32,
    journals: u64,
    /// True until the group has been read, if there is one.
    needs_group: bool,
    /// Skip keys that have no lease.
    only_leased: bool,
    /// The number of puts so far, and a sample of their keys.
    puts: usize,
    landmarks: Vec<Bytes>,
}

impl Loader {
    /// Creates a loader for the ledger of a checkpoint at `position`.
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
            ledger: Ledger::at_extent(stream, place),
            only_leased: false,
            puts: 0,
            landmarks: Vec::new(),
        }
    }

    /// Skips the records that `earlier` already contains. Ignores `earlier` unless it is this
    /// ledger at the same or an earlier point, and all later journals still exist. Call it before
    /// the first record.
    ///
    /// The changes of an earlier group are applied again, with its journal. That is harmless,
    /// because a record has the resulting state.
    #[must_use]
    pub fn resuming(mut self, mut earlier: Loaded) -> Self {
        let then = earlier.ledger.extent();
        let now = self.ledger.extent();
        let is_same_base = (then.generation, then.base_chunks) == (now.generation, now.base_chunks);
        // A ledger that starts anew has no base.
        let is_folded = then.generation + 1 == now.generation && now.base_chunks > 0;
        let settings = self.state.settings();
        let position = self.state.position();
        let can_resume = then.digest_key == now.digest_key
            && (is_same_base || is_folded)
            && now.first_journal <= then.next_journal
            && (then.next_journal, then.grouped) <= (now.next_journal, now.grouped)
            && earlier.state.position().index <= position.index;
        if can_resume {
            self.chunks = now.base_chunks;
            self.journals = then.next_journal;
            earlier.state.restore_settings(settings.clone());
            earlier.state.restore_position(position);
            self.state = earlier.state;
            self.landmarks = earlier.landmarks.keys().to_vec();
            self.ledger.base_bytes = earlier.ledger.base_bytes;
            // After a fold, the sizes are estimates. They only determine when the next fold is due.
            self.ledger.journal_bytes = if is_folded { 0 } else { earlier.ledger.journal_bytes };
            self.ledger.unreplicated_passwords = earlier.ledger.unreplicated_passwords;
        }
        self
    }

    /// Loads only keys with a lease, which are usually a small minority.
    #[must_use]
    pub fn leased_keys_only(self) -> Self {
        Self { only_leased: true, ..self }
    }

    /// The key of the next record to read; None when all have been read.
    pub fn next_key(&self) -> Option<Bytes> {
        let stream = &self.ledger.stream;
        let place = self.ledger.extent();
        if self.chunks < place.base_chunks {
            return Some(reserved::ledger_chunk(stream, place.generation, self.chunks));
        }
        if self.journals < place.next_journal {
            return Some(reserved::ledger_journal(stream, self.journals));
        }
        let group = || reserved::ledger_group(stream, place.next_journal);
        self.needs_group.then(group)
    }

    /// Applies the record stored under `key`, which must be the key that `next_key` returned.
    pub fn read(&mut self, key: &Bytes, record: &[u8]) -> Result<(), LedgerDamage> {
        let expected = self.next_key();
        if expected.as_ref() != Some(key) {
            return Err(LedgerDamage::Missing(expected.unwrap_or_default()));
        }
        let mut change =
            self.decode(record).map_err(|error| LedgerDamage::Record(key.clone(), error))?;
        for key in change.puts.keys() {
            self.puts += 1;
            if self.puts.is_multiple_of(Landmarks::SPACING) {
                self.landmarks.push(Bytes::copy_from_slice(key));
            }
        }
        if self.only_leased {
            let others = change.puts.extract_if(.., |_, row| row.meta.lease == LeaseId(0));
            // A skipped key may have had a lease in an earlier record, so delete it.
            for (key, _) in others.filter(|(key, _)| self.state.key(key).is_some()) {
                change.deletes.insert(KeyRange::single(&key));
            }
        }
        self.state.apply(&change);
        Ok(())
    }

    fn decode(&mut self, record: &[u8]) -> Result<Change, RecordError> {
        let place = self.ledger.extent().clone();
        let bytes = record.len() as u64;
        let kind = if self.chunks < place.base_chunks {
            let generation = place.generation;
            let number = u64::from(self.chunks);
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
            let body = envelope::open(Kind::Group { number }, record)?;
            self.ledger.grouped = group::merged(&body, place.grouped)?;
            self.needs_group = false;
            return Ok(self.ledger.grouped.clone());
        };
        let decoded = change_codec::decode(&envelope::open(kind, record)?)?;
        if let Some(users) = decoded.unreplicated_passwords {
            self.ledger.unreplicated_passwords = users;
        }
        Ok(decoded.change)
    }

    /// Returns the state, and the ledger to continue writing. Fails if a record is missing.
    pub fn finish(mut self) -> Result<Loaded, LedgerDamage> {
        if let Some(key) = self.next_key() {
            return Err(LedgerDamage::Missing(key));
        }
        self.state.prune_reputs();
        Ok(Loaded {
            state: self.state,
            ledger: self.ledger,
            landmarks: self.landmarks.into_iter().collect(),
        })
    }
}
