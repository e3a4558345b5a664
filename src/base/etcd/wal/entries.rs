//! The second pass over a WAL: streams the entries that the first pass found to be part of the log.
//! Pure.

use std::collections::VecDeque;
use std::fmt::Display;

use super::decoder::{Decoded, Decoder};
use super::error::WalError;
use super::log_shape::Run;
use super::record::WalRecord;
use super::scan::{FileStart, Wal, io, open};
use super::segment_name::SegmentName;
use super::segments::Segments;
use crate::etcd::ids::RaftIndex;
use crate::etcd::pb::raftpb;
use crate::text::message;

/// An iterator over entries, which stops after the first error.
pub struct WalEntries<'a, S: Segments> {
    segments: &'a S,
    files: VecDeque<SegmentName>,
    /// The runs of entries that remain to be returned.
    runs: VecDeque<Run>,
    decoder: Option<(SegmentName, Decoder<S::Reader>)>,
    /// Position of the next entry record among all entry records in the files.
    ordinal: u64,
    chain: u32,
}

impl<S: Segments> Wal<S> {
    /// Streams the entries `first ..= last`; empty if `first` is after `last`.
    pub fn entries(
        &self,
        first: RaftIndex,
        last: RaftIndex,
    ) -> Result<WalEntries<'_, S>, WalError> {
        let held = (self.first(), self.last().unwrap_or_default().0);
        if first <= last && (first < held.0 || last > held.1) {
            let wanted = if first < held.0 { first } else { held.1.next() };
            let (first, last) = held;
            return Err(message![
                "the WAL does not contain entry {wanted}, only {first} to {last}",
                hint = "start from a snapshot at index {first} or later"
            ]
            .into());
        }
        Ok(WalEntries::new(self, first, last))
    }

    /// Streams every entry of the log in these files, skipping over gaps.
    pub fn all_entries(&self) -> WalEntries<'_, S> {
        WalEntries::new(self, RaftIndex(0), RaftIndex(u64::MAX))
    }
}

impl<'a, S: Segments> WalEntries<'a, S> {
    fn new(wal: &'a Wal<S>, first: RaftIndex, last: RaftIndex) -> Self {
        let runs = wal.found.log.runs().iter();
        let runs: VecDeque<Run> = runs.filter_map(|run| run.within(first.0, last.0)).collect();
        let wanted = runs.front().map_or(0, |run| run.ordinal);
        let begins_before = |start: &&FileStart| start.ordinal <= wanted;
        let skipped = wal.starts.iter().take_while(begins_before).count();
        let skipped = skipped.saturating_sub(1);
        let starts = wal.starts.get(skipped..).unwrap_or_default();
        Self {
            segments: &wal.segments,
            files: starts.iter().map(|start| start.name).collect(),
            runs,
            decoder: None,
            ordinal: starts.first().map_or(0, |start| start.ordinal),
            chain: 0,
        }
    }

    fn advance(&mut self) -> Result<Option<raftpb::Entry>, WalError> {
        loop {
            let Some(run) = self.runs.front_mut() else {
                return Ok(None);
            };
            let (name, decoder) = match &mut self.decoder {
                Some(decoder) => decoder,
                None => {
                    let Some(name) = self.files.pop_front() else {
                        return Err(changed(self.segments.location()));
                    };
                    let decoder = open(self.segments, name, self.chain)?;
                    self.decoder.insert((name, decoder))
                }
            };
            let name = *name;
            let entry = match decoder.next().map_err(|error| io(name, "read", error))? {
                Decoded::Record(WalRecord::Entry(entry)) => entry,
                Decoded::Record(_) => continue,
                Decoded::Eof | Decoded::Zero => {
                    self.chain = decoder.chain;
                    self.decoder = None;
                    continue;
                }
                Decoded::Flaw(_) => return Err(changed(name)),
            };
            let ordinal = self.ordinal;
            self.ordinal += 1;
            if ordinal < run.ordinal {
                continue;
            }
            if entry.index != run.first {
                return Err(changed(name));
            }
            if run.first == run.last {
                self.runs.pop_front();
            } else {
                run.ordinal += 1;
                run.first += 1;
            }
            return Ok(Some(entry));
        }
    }
}

impl<S: Segments> Iterator for WalEntries<'_, S> {
    type Item = Result<raftpb::Entry, WalError>;

    fn next(&mut self) -> Option<Self::Item> {
        let next = self.advance().transpose();
        if !matches!(next, Some(Ok(_))) {
            self.runs.clear();
        }
        next
    }
}

fn changed(file: impl Display) -> WalError {
    message![
        "WAL file {file} changed while it was being read",
        hint = "stop the member, or copy the files first"
    ]
    .into()
}
