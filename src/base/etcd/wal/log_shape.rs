//! Tracks which entry records make up the raft log, given that later records overwrite earlier ones
//! and that snapshots leave gaps. Built during the first pass. Pure.

use super::error::RecordProblem;
use super::record::Snapshot;
use crate::etcd::ids::{RaftIndex, Term};

/// Entries that are missing because a received snapshot replaced them; both ends inclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gap {
    pub first: RaftIndex,
    pub last: RaftIndex,
}

/// Entries that are consecutive both in the files and in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Run {
    /// Position of the first entry among all entry records in the files, from 0.
    pub(super) ordinal: u64,
    /// Raft index of the first entry.
    pub(super) first: u64,
    /// Raft index of the last entry.
    pub(super) last: u64,
}

impl Run {
    /// The part of the run within the indexes `first ..= last`.
    pub(super) fn within(self, first: u64, last: u64) -> Option<Self> {
        let from = self.first.max(first);
        let part = Self {
            ordinal: self.ordinal + (from - self.first),
            first: from,
            last: self.last.min(last),
        };
        (part.first <= part.last).then_some(part)
    }
}

/// A sanity limit: a new run starts only where entries were overwritten or replaced by a snapshot.
const RUNS_MAX: usize = 1 << 16;

/// A sanity limit: each term is an election.
const TERMS_MAX: usize = 1 << 20;

/// The log's indexes and terms, without the entries' data. Built record by record.
#[derive(Debug, Default)]
pub(super) struct LogShape {
    /// The index before the first entry that the files may contain.
    base: u64,
    runs: Vec<Run>,
    /// The first index of each term, in ascending order.
    terms: Vec<(RaftIndex, Term)>,
    /// Number of entry records so far.
    pub(super) entries: u64,
    last: Option<(RaftIndex, Term)>,
    /// A snapshot beyond the last entry. The next entry may follow this snapshot instead.
    ahead: Option<(RaftIndex, Term)>,
}

impl LogShape {
    /// `next` is the index in the name of the first file.
    pub(super) fn new(next: u64) -> Self {
        Self { base: next.saturating_sub(1), ..Self::default() }
    }

    /// Appends an entry. As in raft, it replaces any entry at its index and all later entries.
    pub(super) fn push(&mut self, index: RaftIndex, term: Term) -> Result<(), RecordProblem> {
        let last = self.last.map_or(RaftIndex(self.base), |(last, _)| last);
        let ahead = self.ahead.filter(|(ahead, _)| index == ahead.next());
        if index > last.next() && ahead.is_none() {
            let found = index;
            return Err(RecordProblem::Gap { last, found });
        }
        self.ahead = None;
        self.begin_term(index, term, ahead)?;
        self.extend(index.0)?;
        self.last = Some((index, term));
        Ok(())
    }

    /// Records the term at `index`. `ahead` is the snapshot that the entry follows, if any.
    fn begin_term(
        &mut self,
        index: RaftIndex,
        term: Term,
        ahead: Option<(RaftIndex, Term)>,
    ) -> Result<(), RecordProblem> {
        while self.terms.pop_if(|(begin, _)| *begin >= index).is_some() {}
        for (index, term) in ahead.into_iter().chain([(index, term)]) {
            let before = self.terms.last().map_or(Term(0), |(_, before)| *before);
            if term < before {
                return Err(RecordProblem::TermDecreases { index, term, before });
            }
            if term > before {
                if self.terms.len() == TERMS_MAX {
                    return Err(RecordProblem::TooMany(TERMS_MAX, "terms"));
                }
                self.terms.push((index, term));
            }
        }
        Ok(())
    }

    /// Adds an entry to the runs.
    fn extend(&mut self, index: u64) -> Result<(), RecordProblem> {
        while self.runs.pop_if(|run| run.first >= index).is_some() {}
        let ordinal = self.entries;
        self.entries += 1;
        match self.runs.last_mut() {
            Some(run) if run.last + 1 == index && run.ordinal + (index - run.first) == ordinal => {
                run.last = index;
                return Ok(());
            }
            Some(run) => run.last = run.last.min(index - 1),
            None => {}
        }
        if self.runs.len() == RUNS_MAX {
            return Err(RecordProblem::TooMany(RUNS_MAX, "overwritten tails"));
        }
        self.runs.push(Run { ordinal, first: index, last: index });
        Ok(())
    }

    pub(super) fn snapshot(&mut self, snapshot: &Snapshot) {
        let last = self.last.map_or(RaftIndex(self.base), |(last, _)| last);
        if snapshot.index > last {
            self.ahead = Some((snapshot.index, snapshot.term));
        }
    }

    /// Call after the last record. A snapshot above `commit` was never applied.
    pub(super) fn finish(&mut self, commit: RaftIndex) {
        self.ahead = self.ahead.filter(|(index, _)| *index <= commit);
    }

    /// The last entry, which may be in a snapshot; None if no entry was written.
    pub(super) fn last(&self) -> Option<(RaftIndex, Term)> {
        self.ahead.or(self.last)
    }

    /// The first index of the log's gapless tail; the last index + 1 if that tail is empty.
    pub(super) fn first(&self) -> RaftIndex {
        if let Some((ahead, _)) = self.ahead {
            return ahead.next();
        }
        let mut first = None;
        for run in self.runs.iter().rev() {
            match first {
                Some(first) if run.last + 1 != first => break,
                _ => first = Some(run.first),
            }
        }
        RaftIndex(first.unwrap_or(self.base + 1))
    }

    /// The term at `index`; None if the log does not contain that entry.
    pub(super) fn term_of(&self, index: RaftIndex) -> Option<Term> {
        if let Some((ahead, term)) = self.ahead
            && ahead == index
        {
            return Some(term);
        }
        let at = self.runs.partition_point(|run| run.last < index.0);
        self.runs.get(at).filter(|run| run.first <= index.0)?;
        let at = self.terms.partition_point(|(begin, _)| *begin <= index);
        self.terms.get(at.checked_sub(1)?).map(|(_, term)| *term)
    }

    pub(super) fn runs(&self) -> &[Run] {
        &self.runs
    }

    /// How many entry records were replaced by later ones.
    pub(super) fn overwritten(&self) -> u64 {
        let live: u64 = self.runs.iter().map(|run| run.last - run.first + 1).sum();
        self.entries - live
    }

    /// The gaps between entries, and between the last entry and a final snapshot.
    pub(super) fn gaps(&self) -> Vec<Gap> {
        let starts = self.runs.iter().skip(1).map(|run| run.first);
        let starts = starts.chain(self.ahead.map(|(ahead, _)| ahead.0 + 1));
        let between = self.runs.iter().zip(starts);
        between
            .filter(|(run, next)| run.last + 1 < *next)
            .map(|(run, next)| Gap { first: RaftIndex(run.last + 1), last: RaftIndex(next - 1) })
            .collect()
    }
}
