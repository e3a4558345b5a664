//! Which records make up the ledger, and which to write next. Pure.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;

use super::group::Group;
use super::part;
use super::rebase::Rebase;
use super::record::{self, Kind};
use crate::etcd::ids::RaftIndex;
use crate::etcd::range::KeyRange;
use crate::ledger::checkpoint::LedgerExtent;
use crate::pipeline::reserved;
use crate::pipeline::resolve::{Change, DigestKey, PrimaryState};

/// Bytes of base that reading costs as much as one journal.
const BYTES_PER_JOURNAL: u64 = 512;
/// A journal that is written on its own may be larger than a chunk, which goes beside a full batch.
const CHUNKS_PER_JOURNAL: usize = 8;
/// A standby that takes no request of this size cannot be written at all.
const CHUNK_BYTES_MIN: usize = 4 << 10;

/// How many times their usual limit the journals may reach while a backlog is replayed.
const DEFERRED_GROWTH: u64 = 4;

/// Groups are rarer than journals, so a transaction deletes those of so many times more numbers.
const GROUP_NUMBERS_PER_JOURNAL: u64 = 8;

/// How a ledger is divided.
#[derive(Clone, Copy, Debug)]
pub struct Sizes {
    /// Bytes of journals below which a new base is never worth it.
    pub journal_bytes_min: u64,
    /// Nor is it for so few journals.
    pub journals_min: u64,
    /// About the size of a chunk.
    pub chunk_bytes: usize,
    /// How many journals are deleted in one transaction, so that none takes long.
    pub journals_deleted: u64,
}

impl Default for Sizes {
    fn default() -> Self {
        Self {
            journal_bytes_min: 8 << 20,
            journals_min: 1 << 16,
            // Beside a full batch still below etcd's default limit of a request.
            chunk_bytes: 128 << 10,
            journals_deleted: 256,
        }
    }
}

/// The ledger writes of one transaction, beside a checkpoint that says `place`.
#[derive(Clone, Debug)]
pub struct Record {
    pub puts: Vec<(Bytes, Bytes)>,
    pub delete: Option<KeyRange>,
    /// The records that count from then on.
    pub place: LedgerExtent,
    journal_bytes: u64,
    /// The change that the checkpoint counts in a group.
    grouped: Option<Change>,
    step: Option<Step>,
}

/// Background work on the ledger, one step with each batch.
#[derive(Clone, Debug)]
enum Step {
    /// The base that is being written has one chunk more.
    Chunk(Rebase),
    /// It is in force.
    Switched(Rebase),
    /// Records that do not count any more are gone.
    Cleared,
}

impl Record {
    /// True if it holds a chunk of a base, which could be left out.
    #[must_use]
    pub fn has_chunk(&self) -> bool {
        matches!(self.step, Some(Step::Chunk(_)))
    }
}

#[derive(Clone, Debug)]
pub struct Ledger {
    pub(super) stream: String,
    place: LedgerExtent,
    pub(super) base_bytes: u64,
    pub(super) journal_bytes: u64,
    /// The changes of a group that count, and are in no journal yet.
    pub(super) grouped: Change,
    sizes: Sizes,
    rebase: Option<Rebase>,
    left_over: VecDeque<KeyRange>,
    /// Users whose password the standby does not have, and whether a record says so.
    pub(super) not_carried: BTreeSet<String>,
    is_told: bool,
}

impl Ledger {
    /// The ledger of a state without anything in it, in place of `old`, of which nothing counts any
    /// more.
    #[must_use]
    pub fn new(stream: &str, old: Option<&LedgerExtent>, digest_key: &DigestKey) -> Self {
        let mut place = LedgerExtent::empty(*digest_key.random());
        if let Some(old) = old {
            // Numbers are used once, so records of both are never taken for each other.
            place.generation = old.generation + 1;
            place.first_journal = old.next_journal;
            place.next_journal = old.next_journal;
        }
        Self::found(stream, place)
    }

    /// The ledger at `place`, before any of its records is read.
    pub(super) fn found(stream: &str, place: LedgerExtent) -> Self {
        let base = reserved::ledger_base(stream, place.generation);
        let mut left_over: VecDeque<_> = reserved::ledger_bases(stream).without(&base).into();
        let journals = reserved::ledger_journal(stream, 0);
        let first = reserved::ledger_journal(stream, place.first_journal);
        left_over.extend(KeyRange::between(journals, first));
        left_over.extend(groups(stream, 0, place.first_journal));
        Self {
            stream: stream.to_owned(),
            place,
            base_bytes: 0,
            journal_bytes: 0,
            grouped: Change::default(),
            sizes: Sizes::default(),
            rebase: None,
            left_over,
            not_carried: BTreeSet::new(),
            is_told: true,
        }
    }

    #[must_use]
    pub fn place(&self) -> &LedgerExtent {
        &self.place
    }

    /// Bytes of all records that count.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.base_bytes + self.journal_bytes
    }

    /// Whose password the standby does not have; the next journal says so.
    pub fn note_not_carried(&mut self, users: BTreeSet<String>) {
        if self.not_carried != users {
            self.not_carried = users;
            self.is_told = false;
        }
    }

    /// Whose password the standby does not have.
    #[must_use]
    pub fn not_carried(&self) -> &BTreeSet<String> {
        &self.not_carried
    }

    /// True if a journal must be written though no entry changed anything.
    #[must_use]
    pub fn has_news(&self) -> bool {
        !self.is_told
    }

    /// The ledger writes that go with a batch of `change`.
    #[must_use]
    pub fn record(&self, change: &Change, digest_key: &DigestKey) -> Record {
        let mut record = self.unchanged();
        if self.is_in_group() {
            let mut all = self.grouped.clone();
            all.merge(change);
            self.add_journal(&mut record, &all, digest_key);
        } else if !change.is_empty() || !self.is_told {
            self.add_journal(&mut record, change, digest_key);
        }
        record
    }

    /// True if the checkpoint counts changes that are in no journal yet.
    #[must_use]
    pub fn is_in_group(&self) -> bool {
        self.place.grouped > 0
    }

    /// A group of the first of these changes, if one can start now and saves work.
    pub fn group<'a>(
        &self,
        changes: impl Iterator<Item = &'a Change>,
        digest_key: &DigestKey,
    ) -> Option<Group> {
        let can_start = self.is_told && !self.is_in_group();
        can_start.then(|| Group::of(changes, digest_key))?
    }

    /// The ledger writes that go with the next change of `group`. After its last change,
    /// [`Self::record`] ends the group.
    #[must_use]
    pub fn record_in(&self, group: &Group, change: &Change) -> Record {
        let mut record = self.unchanged();
        if !self.is_in_group() {
            let number = self.place.next_journal;
            let key = reserved::ledger_group(&self.stream, number);
            let sealed = record::seal(Kind::Group { number }, &group.body);
            record.puts.push((key, sealed));
        }
        record.place.grouped += 1;
        record.grouped = Some(change.clone());
        record
    }

    /// The journals of a deletion, each to be written on its own: they count from the checkpoint on
    /// that says `place`. Not for a ledger that [is in a group](Self::is_in_group).
    #[must_use]
    pub fn journals_ahead(&self, change: Change, digest_key: &DigestKey) -> Record {
        let mut record = self.unchanged();
        let bytes_max = CHUNKS_PER_JOURNAL * self.sizes.chunk_bytes;
        for part in part::split(change, bytes_max, digest_key) {
            self.add_journal(&mut record, &part, digest_key);
        }
        record
    }

    /// A record that writes nothing.
    fn unchanged(&self) -> Record {
        Record {
            puts: Vec::new(),
            delete: None,
            place: self.place.clone(),
            journal_bytes: 0,
            grouped: None,
            step: None,
        }
    }

    fn add_journal(&self, record: &mut Record, change: &Change, digest_key: &DigestKey) {
        let number = record.place.next_journal;
        let not_carried = (!self.is_told).then_some(&self.not_carried);
        let body = part::encode(change, not_carried, digest_key);
        let journal = record::seal(Kind::Journal { number }, &body);
        record.journal_bytes += journal.len() as u64;
        record.place.next_journal += 1;
        record.place.grouped = 0;
        let key = reserved::ledger_journal(&self.stream, number);
        record.puts.push((key, journal));
    }

    /// Adds the next step towards a smaller ledger, if there is one. `state` is the one after the
    /// last entry that was resolved, and the checkpoint of this transaction will say `index`.
    pub fn add_step(&self, record: &mut Record, state: &PrimaryState, index: RaftIndex) {
        if let Some(range) = self.left_over.front() {
            record.delete = Some(range.clone());
            record.step = Some(Step::Cleared);
            return;
        }
        let mut rebase = match &self.rebase {
            Some(rebase) => rebase.clone(),
            None if self.is_overgrown() => {
                let generation = self.place.generation + 1;
                Rebase::new(generation, self.place.next_journal, self.journal_bytes)
            }
            None => return,
        };
        if let Some((number, chunk)) =
            rebase.next_chunk(state, &self.not_carried, self.sizes.chunk_bytes)
        {
            let key = reserved::ledger_chunk(&self.stream, rebase.generation, number);
            record.puts.push((key, chunk));
            record.step = Some(Step::Chunk(rebase));
        } else if index >= rebase.reached {
            record.place.generation = rebase.generation;
            record.place.base_chunks = rebase.chunks;
            record.place.first_journal = rebase.first_journal;
            record.step = Some(Step::Switched(rebase));
        }
    }

    /// The record is written.
    pub fn recorded(&mut self, record: Record) {
        self.is_told |= record.place.next_journal > self.place.next_journal;
        self.journal_bytes += record.journal_bytes;
        let old = std::mem::replace(&mut self.place, record.place);
        match &record.grouped {
            Some(change) => self.grouped.merge(change),
            None => self.grouped = Change::default(),
        }
        match record.step {
            None => {}
            Some(Step::Chunk(rebase)) => self.rebase = Some(rebase),
            Some(Step::Cleared) => {
                self.left_over.pop_front();
            }
            Some(Step::Switched(rebase)) => {
                let base = reserved::ledger_base(&self.stream, old.generation);
                self.left_over.push_back(base);
                self.discard_journals(old.first_journal, self.place.first_journal);
                self.rebase = None;
                self.journal_bytes -= rebase.covered;
                self.base_bytes = rebase.bytes;
            }
        }
    }

    /// The standby refused the size of a chunk. False if nothing smaller can be tried.
    #[must_use]
    pub fn shrink(&mut self) -> bool {
        self.sizes.chunk_bytes /= 2;
        self.sizes.chunk_bytes >= CHUNK_BYTES_MIN
    }

    /// Goes on with these sizes; records already written stay as they are.
    pub fn set_sizes(&mut self, sizes: Sizes) {
        self.sizes = sizes;
    }

    #[cfg(test)]
    pub(super) fn begin_rebase(&mut self) {
        if self.rebase.is_none() {
            let generation = self.place.generation + 1;
            let rebase = Rebase::new(generation, self.place.next_journal, self.journal_bytes);
            self.rebase = Some(rebase);
        }
    }

    /// True if something is left to do with the next batches.
    #[must_use]
    pub fn has_step(&self) -> bool {
        self.rebase.is_some() || !self.left_over.is_empty()
    }

    /// True if the next batch is to begin a new base.
    #[must_use]
    pub fn is_overgrown(&self) -> bool {
        self.exceeds(1)
    }

    /// True if the next steps may wait until a backlog is written.
    #[must_use]
    pub fn can_defer(&self) -> bool {
        !self.exceeds(DEFERRED_GROWTH)
    }

    /// True if the journals are more than so many times those that are worth a new base.
    fn exceeds(&self, times: u64) -> bool {
        let journals = self.place.next_journal - self.place.first_journal;
        let bytes_max = self.base_bytes.max(self.sizes.journal_bytes_min);
        let journals_max = (self.base_bytes / BYTES_PER_JOURNAL).max(self.sizes.journals_min);
        self.journal_bytes / times > bytes_max || journals / times > journals_max
    }

    fn discard_journals(&mut self, first: u64, end: u64) {
        let (stream, at_once) = (&self.stream, self.sizes.journals_deleted);
        let journals = slices(first, end, at_once).filter_map(|(from, to)| {
            let [from, to] = [from, to].map(|number| reserved::ledger_journal(stream, number));
            KeyRange::between(from, to)
        });
        let numbers = slices(
            first,
            end,
            at_once.saturating_mul(GROUP_NUMBERS_PER_JOURNAL),
        );
        let groups = numbers.filter_map(|(from, to)| groups(stream, from, to));
        self.left_over.extend(journals.chain(groups));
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
