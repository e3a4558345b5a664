//! Tracks which records make up the ledger, and plans the ledger writes of each transaction:
//! journals, groups, chunks of a new base, and the deletion of obsolete records. Pure.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::RaftIndex;
use etcd_syncer_base::etcd::range::KeyRange;

use super::base_writer::BaseWriter;
use super::change_codec;
use super::envelope::{self, Kind};
use super::group::Group;
use crate::ledger::checkpoint::LedgerExtent;
use crate::pipeline::reserved;
use crate::pipeline::resolve::{Change, DigestKey, PrimaryState};

/// Loading one journal costs about as much as loading this many bytes of a base.
const BYTES_PER_JOURNAL: u64 = 512;
/// A journal in its own transaction may be this many times larger than a chunk, which must fit next
/// to a full batch.
const CHUNKS_PER_JOURNAL: usize = 8;
/// The smallest chunk size to try. A standby that rejects requests of this size is unusable.
const CHUNK_BYTES_MIN: usize = 4 << 10;

/// The factor by which the journals may exceed their usual limit while a backlog is replayed.
const DEFERRED_GROWTH: u64 = 4;

/// Groups are rarer than journals, so one transaction deletes the groups in a range of numbers that
/// is this many times wider.
const GROUP_NUMBERS_PER_JOURNAL: u64 = 8;

/// Size thresholds for the ledger's records.
#[derive(Clone, Copy, Debug)]
pub struct LedgerSizes {
    /// The total size of the journals triggers a new base only above this many bytes.
    pub journal_bytes_min: u64,
    /// The number of journals triggers a new base only above this count.
    pub journals_min: u64,
    /// The approximate size of a chunk.
    pub chunk_bytes: usize,
    /// The maximum number of journals deleted per transaction, to keep transactions short.
    pub journals_deleted: u64,
}

impl Default for LedgerSizes {
    fn default() -> Self {
        Self {
            journal_bytes_min: 8 << 20,
            journals_min: 1 << 16,
            // Together with a full batch, this is below etcd's default request size limit.
            chunk_bytes: 128 << 10,
            journals_deleted: 256,
        }
    }
}

/// The ledger writes of one transaction. The checkpoint in that transaction must store `extent`.
#[derive(Clone, Debug)]
pub struct LedgerWrites {
    pub puts: Vec<(Bytes, Bytes)>,
    pub delete: Option<KeyRange>,
    /// The live records once the transaction has committed.
    pub extent: LedgerExtent,
    journal_bytes: u64,
    /// The group's change that this transaction makes live.
    grouped: Option<Change>,
    step: Option<MaintenanceStep>,
}

/// One step of ledger maintenance, which is added to a batch.
#[derive(Clone, Debug)]
enum MaintenanceStep {
    /// Writes one more chunk of the new base.
    Chunk(BaseWriter),
    /// Switches the checkpoint to the new base.
    Switched(BaseWriter),
    /// Deletes a range of obsolete records.
    Cleared,
}

impl LedgerWrites {
    /// True if the writes include a chunk of a new base, which is optional and can be omitted.
    pub fn has_chunk(&self) -> bool {
        matches!(self.step, Some(MaintenanceStep::Chunk(_)))
    }
}

#[derive(Clone, Debug)]
pub struct Ledger {
    pub(super) stream: String,
    extent: LedgerExtent,
    pub(super) base_bytes: u64,
    pub(super) journal_bytes: u64,
    /// The live changes of the current group, which are not in a journal yet.
    pub(super) grouped: Change,
    sizes: LedgerSizes,
    rebase: Option<BaseWriter>,
    obsolete_ranges: VecDeque<KeyRange>,
    /// The users whose password is not replicated to the standby. `is_unreplicated_set_stored` is
    /// true once a record stores this set.
    pub(super) unreplicated_passwords: BTreeSet<String>,
    is_unreplicated_set_stored: bool,
}

impl Ledger {
    /// Creates an empty ledger that replaces `old`, whose records all become garbage.
    pub fn new(stream: &str, old: Option<&LedgerExtent>, digest_key: &DigestKey) -> Self {
        let mut place = LedgerExtent::empty(*digest_key.random());
        if let Some(old) = old {
            // Never reuse numbers, so that an old record cannot be mistaken for a new one.
            place.generation = old.generation + 1;
            place.first_journal = old.next_journal;
            place.next_journal = old.next_journal;
        }
        Self::at_extent(stream, place)
    }

    /// The ledger at `place`, before any record is loaded. Schedules the deletion of records that
    /// are not live.
    pub(super) fn at_extent(stream: &str, place: LedgerExtent) -> Self {
        let base = reserved::ledger_base(stream, place.generation);
        let mut left_over: VecDeque<_> = reserved::ledger_bases(stream).without(&base).into();
        let journals = reserved::ledger_journal(stream, 0);
        let first = reserved::ledger_journal(stream, place.first_journal);
        left_over.extend(KeyRange::between(journals, first));
        left_over.extend(groups(stream, 0, place.first_journal));
        Self {
            stream: stream.to_owned(),
            extent: place,
            base_bytes: 0,
            journal_bytes: 0,
            grouped: Change::default(),
            sizes: LedgerSizes::default(),
            rebase: None,
            obsolete_ranges: left_over,
            unreplicated_passwords: BTreeSet::new(),
            is_unreplicated_set_stored: true,
        }
    }

    pub fn extent(&self) -> &LedgerExtent {
        &self.extent
    }

    /// The total size of the live base and journals.
    pub fn bytes(&self) -> u64 {
        self.base_bytes + self.journal_bytes
    }

    /// Sets the users whose password is not replicated to the standby. A change is stored with the
    /// next journal.
    pub fn set_unreplicated_passwords(&mut self, users: BTreeSet<String>) {
        if self.unreplicated_passwords != users {
            self.unreplicated_passwords = users;
            self.is_unreplicated_set_stored = false;
        }
    }

    /// The users whose password is not replicated to the standby.
    pub fn unreplicated_passwords(&self) -> &BTreeSet<String> {
        &self.unreplicated_passwords
    }

    /// True if a journal must be written even without any change, to store the users whose password
    /// is not replicated.
    pub fn needs_journal(&self) -> bool {
        !self.is_unreplicated_set_stored
    }

    /// Plans the ledger writes for a batch with this `change`. Ends the current group, if any.
    pub fn plan_writes(&self, change: &Change, digest_key: &DigestKey) -> LedgerWrites {
        let mut record = self.unchanged();
        if self.is_in_group() {
            let mut all = self.grouped.clone();
            all.merge(change);
            self.add_journal(&mut record, &all, digest_key);
        } else if !change.is_empty() || !self.is_unreplicated_set_stored {
            self.add_journal(&mut record, change, digest_key);
        }
        record
    }

    /// True if the checkpoint includes changes of a group that are not in a journal yet.
    pub fn is_in_group(&self) -> bool {
        self.extent.grouped > 0
    }

    /// Builds a group from the leading changes, if a group can start now and would save work.
    pub fn group<'a>(
        &self,
        changes: impl Iterator<Item = &'a Change>,
        digest_key: &DigestKey,
    ) -> Option<Group> {
        let can_start = self.is_unreplicated_set_stored && !self.is_in_group();
        can_start.then(|| Group::of(changes, digest_key))?
    }

    /// Plans the ledger writes for the next change of `group`. After its last change,
    /// [`Self::plan_writes`] ends the group.
    pub fn plan_group_writes(&self, group: &Group, change: &Change) -> LedgerWrites {
        let mut record = self.unchanged();
        if !self.is_in_group() {
            let number = self.extent.next_journal;
            let key = reserved::ledger_group(&self.stream, number);
            let sealed = envelope::seal(Kind::Group { number }, &group.body);
            record.puts.push((key, sealed));
        }
        record.extent.grouped += 1;
        record.grouped = Some(change.clone());
        record
    }

    /// Plans the journals of a bulk deletion, each to be written in its own transaction. They
    /// become live when a checkpoint stores the returned `extent`. Must not be called while the
    /// ledger [is in a group](Self::is_in_group).
    pub fn plan_bulk_delete_journals(
        &self,
        change: Change,
        digest_key: &DigestKey,
    ) -> LedgerWrites {
        let mut record = self.unchanged();
        let bytes_max = CHUNKS_PER_JOURNAL * self.sizes.chunk_bytes;
        for part in change_codec::split(change, bytes_max, digest_key) {
            self.add_journal(&mut record, &part, digest_key);
        }
        record
    }

    /// A plan without any writes.
    fn unchanged(&self) -> LedgerWrites {
        LedgerWrites {
            puts: Vec::new(),
            delete: None,
            extent: self.extent.clone(),
            journal_bytes: 0,
            grouped: None,
            step: None,
        }
    }

    fn add_journal(&self, record: &mut LedgerWrites, change: &Change, digest_key: &DigestKey) {
        let number = record.extent.next_journal;
        let unreplicated_passwords =
            (!self.is_unreplicated_set_stored).then_some(&self.unreplicated_passwords);
        let body = change_codec::encode(change, unreplicated_passwords, digest_key);
        let journal = envelope::seal(Kind::Journal { number }, &body);
        record.journal_bytes += journal.len() as u64;
        record.extent.next_journal += 1;
        record.extent.grouped = 0;
        let key = reserved::ledger_journal(&self.stream, number);
        record.puts.push((key, journal));
    }

    /// Adds the next maintenance step to `record`, if one is due. `state` is the state after the
    /// last resolved entry, which may be ahead of `index`, the index of this transaction's
    /// checkpoint.
    pub fn add_step(&self, record: &mut LedgerWrites, state: &PrimaryState, index: RaftIndex) {
        if let Some(range) = self.obsolete_ranges.front() {
            record.delete = Some(range.clone());
            record.step = Some(MaintenanceStep::Cleared);
            return;
        }
        let mut rebase = match &self.rebase {
            Some(rebase) => rebase.clone(),
            None if self.needs_new_base() => {
                let generation = self.extent.generation + 1;
                BaseWriter::new(generation, self.extent.next_journal, self.journal_bytes)
            }
            None => return,
        };
        if let Some((number, chunk)) =
            rebase.next_chunk(state, &self.unreplicated_passwords, self.sizes.chunk_bytes)
        {
            let key = reserved::ledger_chunk(&self.stream, rebase.generation, number);
            record.puts.push((key, chunk));
            record.step = Some(MaintenanceStep::Chunk(rebase));
        } else if index >= rebase.reached {
            record.extent.generation = rebase.generation;
            record.extent.base_chunks = rebase.chunks;
            record.extent.first_journal = rebase.first_journal;
            record.step = Some(MaintenanceStep::Switched(rebase));
        }
    }

    /// Updates the bookkeeping after the transaction with these writes has committed.
    pub fn mark_written(&mut self, record: LedgerWrites) {
        self.is_unreplicated_set_stored |= record.extent.next_journal > self.extent.next_journal;
        self.journal_bytes += record.journal_bytes;
        let old = std::mem::replace(&mut self.extent, record.extent);
        match &record.grouped {
            Some(change) => self.grouped.merge(change),
            None => self.grouped = Change::default(),
        }
        match record.step {
            None => {}
            Some(MaintenanceStep::Chunk(rebase)) => self.rebase = Some(rebase),
            Some(MaintenanceStep::Cleared) => {
                self.obsolete_ranges.pop_front();
            }
            Some(MaintenanceStep::Switched(rebase)) => {
                let base = reserved::ledger_base(&self.stream, old.generation);
                self.obsolete_ranges.push_back(base);
                self.discard_journals(old.first_journal, self.extent.first_journal);
                self.rebase = None;
                self.journal_bytes -= rebase.covered;
                self.base_bytes = rebase.bytes;
            }
        }
    }

    /// False if the chunk size is at its minimum.
    pub fn can_shrink(&self) -> bool {
        self.sizes.chunk_bytes / 2 >= CHUNK_BYTES_MIN
    }

    /// Halves the chunk size after the standby rejected a chunk as too large. False if the size is
    /// now below the minimum.
    #[must_use]
    pub fn shrink(&mut self) -> bool {
        self.sizes.chunk_bytes /= 2;
        self.sizes.chunk_bytes >= CHUNK_BYTES_MIN
    }

    /// Sets the sizes for future records. Existing records are not rewritten.
    pub fn set_sizes(&mut self, sizes: LedgerSizes) {
        self.sizes = sizes;
    }

    #[cfg(test)]
    pub(super) fn begin_rebase(&mut self) {
        if self.rebase.is_none() {
            let generation = self.extent.generation + 1;
            let rebase = BaseWriter::new(generation, self.extent.next_journal, self.journal_bytes);
            self.rebase = Some(rebase);
        }
    }

    /// True if maintenance steps are pending.
    pub fn has_step(&self) -> bool {
        self.rebase.is_some() || !self.obsolete_ranges.is_empty()
    }

    /// True if the journals have outgrown the base, so that a new base is due.
    pub fn needs_new_base(&self) -> bool {
        self.exceeds(1)
    }

    /// True if maintenance may be postponed until a backlog has been written.
    pub fn can_defer(&self) -> bool {
        !self.exceeds(DEFERRED_GROWTH)
    }

    /// True if the journals' size or number exceeds `times` the threshold for a new base.
    fn exceeds(&self, times: u64) -> bool {
        let journals = self.extent.next_journal - self.extent.first_journal;
        let bytes_max = self.base_bytes.max(self.sizes.journal_bytes_min);
        let journals_max = (self.base_bytes / BYTES_PER_JOURNAL).max(self.sizes.journals_min);
        self.journal_bytes / times > bytes_max || journals / times > journals_max
    }

    fn discard_journals(&mut self, first: u64, end: u64) {
        let stream = &self.stream;
        let at_once = self.sizes.journals_deleted;
        let journals = slices(first, end, at_once).filter_map(|(from, to)| {
            let [from, to] = [from, to].map(|number| reserved::ledger_journal(stream, number));
            KeyRange::between(from, to)
        });
        let numbers = slices(first, end, at_once.saturating_mul(GROUP_NUMBERS_PER_JOURNAL));
        let groups = numbers.filter_map(|(from, to)| groups(stream, from, to));
        self.obsolete_ranges.extend(journals.chain(groups));
    }
}

fn groups(stream: &str, first: u64, end: u64) -> Option<KeyRange> {
    let [first, end] = [first, end].map(|number| reserved::ledger_group(stream, number));
    KeyRange::between(first, end)
}

/// Divides the numbers from `first` up to `end` into slices of at most `length`.
fn slices(first: u64, end: u64, length: u64) -> impl Iterator<Item = (u64, u64)> {
    let next = move |from: u64| (from < end).then(|| (from, end.min(from.saturating_add(length))));
    std::iter::successors(next(first), move |(_, to)| next(*to))
}
