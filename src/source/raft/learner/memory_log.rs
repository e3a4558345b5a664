//! The raft-rs `Storage` behind `RaftNode`: entries that are received but not yet delivered, and
//! the terms of all others. It is in memory only, because the standby acts as the learner's disk.
//! Pure.

use std::collections::VecDeque;

use etcd_syncer_base::etcd::ids::{RaftIndex, Term};
use etcd_syncer_base::etcd::log_position::LogPosition;
use raft::eraftpb::{Entry, HardState, Snapshot};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};

/// Entries are dropped once delivered, as raft-rs never reads them again on a follower. Their terms
/// are kept, so that a leader's history can be compared at any index.
#[derive(Debug)]
pub(crate) struct MemoryLog {
    initial: RaftState,
    start: RaftIndex,
    terms: TermRuns,
    entries: VecDeque<Entry>,
}

impl MemoryLog {
    pub(crate) fn new(start: LogPosition) -> Self {
        let hard_state =
            HardState { term: start.term.0, commit: start.index.0, ..HardState::default() };
        Self {
            initial: RaftState::new(hard_state, start.members.conf_state()),
            start: start.index,
            terms: TermRuns::new(start.index, start.term),
            entries: VecDeque::new(),
        }
    }

    pub(crate) fn last(&self) -> RaftIndex {
        self.terms.last
    }

    /// The term at `index`, including for delivered entries. `None` outside the log.
    pub(crate) fn term_at(&self, index: RaftIndex) -> Option<Term> {
        self.terms.at(index)
    }

    /// Appends entries. An entry at an existing index replaces that entry and all later ones.
    ///
    /// # Panics
    /// If the entries leave a gap, which raft-rs never does.
    pub(crate) fn append(&mut self, entries: Vec<Entry>) {
        for entry in entries {
            let index = RaftIndex(entry.index);
            assert!(index <= self.last().next(), "a gap in the log before index {index}");
            self.terms.put(index, Term(entry.term));
            let kept = self.entries.partition_point(|stored| stored.index < index.0);
            self.entries.truncate(kept);
            self.entries.push_back(entry);
        }
    }

    /// Drops the entries up to `index`, which have been delivered.
    pub(crate) fn drop_delivered(&mut self, index: RaftIndex) {
        let delivered = self.entries.partition_point(|stored| stored.index <= index.0);
        self.entries.drain(..delivered);
    }
}

impl Storage for MemoryLog {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(self.initial.clone())
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_bytes: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        let Some(first) = self.entries.front().map(|entry| entry.index) else {
            return Err(StorageError::Unavailable.into());
        };
        if low < first {
            return Err(StorageError::Compacted.into());
        }
        let mut wanted: Vec<Entry> = self
            .entries
            .iter()
            .skip_while(|entry| entry.index < low)
            .take_while(|entry| entry.index < high)
            .cloned()
            .collect();
        raft::util::limit_size(&mut wanted, max_bytes.into());
        Ok(wanted)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index < self.start.0 {
            return Err(StorageError::Compacted.into());
        }
        let term = self.terms.at(RaftIndex(index));
        term.map(|term| term.0).ok_or_else(|| StorageError::Unavailable.into())
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.start.next().0)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last().0)
    }

    fn snapshot(&self, _request_index: u64, _to: u64) -> raft::Result<Snapshot> {
        // raft-rs calls this only to send a snapshot, which a learner never does.
        Err(StorageError::SnapshotTemporarilyUnavailable.into())
    }
}

/// The terms of all indexes since the start of the log, run-length encoded: 16 bytes per term.
#[derive(Debug)]
struct TermRuns {
    /// The first index of each run of equal terms, ascending, from the start of the log.
    runs: Vec<TermRun>,
    last: RaftIndex,
}

#[derive(Debug)]
struct TermRun {
    first: RaftIndex,
    term: Term,
}

impl TermRuns {
    /// An empty log that starts after `index`, whose term is `term`.
    fn new(index: RaftIndex, term: Term) -> Self {
        Self { runs: vec![TermRun { first: index, term }], last: index }
    }

    /// `None` before the start of the log and after its last entry.
    fn at(&self, index: RaftIndex) -> Option<Term> {
        if index > self.last {
            return None;
        }
        let after = self.runs.partition_point(|run| run.first <= index);
        self.runs.get(after.checked_sub(1)?).map(|run| run.term)
    }

    /// Records an entry. An existing index is replaced, and all later ones are dropped.
    fn put(&mut self, index: RaftIndex, term: Term) {
        self.runs.retain(|run| run.first < index);
        if self.runs.last().is_none_or(|run| run.term != term) {
            self.runs.push(TermRun { first: index, term });
        }
        self.last = index;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn terms_of(terms: &TermRuns, indexes: std::ops::RangeInclusive<u64>) -> Vec<Option<u64>> {
        indexes.map(|index| terms.at(RaftIndex(index)).map(|term| term.0)).collect()
    }

    #[test]
    fn runs_are_found_and_overwritten() {
        let mut terms = TermRuns::new(RaftIndex(4), Term(2));
        for (index, term) in [(5, 2), (6, 2), (7, 3), (8, 3)] {
            terms.put(RaftIndex(index), Term(term));
        }
        assert_eq!(
            terms_of(&terms, 3..=9),
            [None, Some(2), Some(2), Some(2), Some(3), Some(3), None]
        );
        terms.put(RaftIndex(6), Term(4));
        assert_eq!(terms_of(&terms, 5..=7), [Some(2), Some(4), None]);
        terms.put(RaftIndex(7), Term(4));
        assert_eq!(terms_of(&terms, 5..=8), [Some(2), Some(4), Some(4), None]);
        assert_eq!(terms.runs.len(), 2);
    }
}
