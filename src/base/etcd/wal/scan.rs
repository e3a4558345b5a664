//! The first pass over a WAL: verifies every record, finds the entries that make up the log, and
//! classifies how the log ends. Pure.

use std::collections::VecDeque;
use std::io::Read;

use super::decoder::{BadRecord, Decoded, Decoder};
use super::error::{RecordProblem, WalError};
use super::log_shape::{Gap, LogShape};
use super::record::{HardState, Metadata, Snapshot, WalRecord};
use super::segment_name::SegmentName;
use super::segments::Segments;
use super::tail::{TailContent, after_length, after_record, scan_rest};
use super::writer::WalWriter;
use crate::etcd::ids::{RaftIndex, Term};
use crate::etcd::version::Version;
use crate::text::message;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WalEnd {
    /// After a complete record, with nothing written beyond it.
    Clean,
    /// In a torn write at `offset` of the last file. The earlier records are valid, and etcd would
    /// resume writing there.
    Torn { file: SegmentName, offset: u64, problem: RecordProblem },
    /// At a torn record or a zero length that is followed by more data, which etcd silently
    /// discards. The cause is corruption, a running member, or a power loss that interrupted
    /// several writes.
    Suspect {
        file: SegmentName,
        offset: u64,
        /// None for a zero length.
        problem: Option<RecordProblem>,
        /// True if the data looks like records.
        records: bool,
    },
}

/// A file's position in the sequence of entry records.
#[derive(Clone, Copy, Debug)]
pub(super) struct FileStart {
    pub(super) name: SegmentName,
    /// Number of entry records in earlier files.
    pub(super) ordinal: u64,
}

/// A log after the first pass, from which entries can be streamed.
#[derive(Debug)]
pub struct Wal<S> {
    pub(super) segments: S,
    pub(super) starts: Vec<FileStart>,
    metadata: Metadata,
    pub(super) found: FirstPass,
    end: WalEnd,
    chain: u32,
}

/// Only this many of the latest snapshot records are kept. Each covers thousands of entries.
const SNAPSHOTS_MAX: usize = 4096;

impl<S: Segments> Wal<S> {
    /// Reads all files once. Fails on any corruption that would keep etcd from starting.
    pub fn open(segments: S) -> Result<Self, WalError> {
        let names = SegmentName::in_order(segments.names()?).map_err(|sequence| {
            message![
                "two WAL files have the sequence number {sequence}",
                hint = "keep only the file that etcd wrote"
            ]
        })?;
        let (Some(&first), Some(&last)) = (names.first(), names.last()) else {
            return Err(WalError::NoFiles { path: segments.location() });
        };
        let mut pass = FirstPass { log: LogShape::new(first.index), ..FirstPass::default() };
        let mut starts = Vec::new();
        let mut chain = 0;
        let mut end = WalEnd::Clean;
        for name in names {
            let ordinal = pass.log.entries;
            starts.push(FileStart { name, ordinal });
            let decoder = open(&segments, name, chain)?;
            (chain, end) = pass.file(decoder, name, name == last)?;
        }
        let Some(metadata) = pass.metadata else {
            return Err(damaged(first, 0, RecordProblem::NoMetadata));
        };
        if !pass.etcd_versions.is_empty() {
            // Only committed entries are captured.
            let last = pass.log.last().unwrap_or_default().0;
            pass.state.commit = pass.state.commit.max(last);
        }
        pass.log.finish(pass.state.commit);
        Ok(Self { segments, starts, metadata, found: pass, end, chain })
    }

    pub fn metadata(&self) -> Metadata {
        self.metadata
    }

    pub fn hard_state(&self) -> HardState {
        self.found.state
    }

    /// The commit index according to these files alone. The member's database may be further ahead.
    /// The fate of later entries is unknown: another member may know that they were committed, and
    /// a cluster's only voter commits them when it starts.
    pub fn commit(&self) -> RaftIndex {
        self.found.state.commit
    }

    /// The last snapshot that the member applied, from which it replays its log on restart. None if
    /// that record was in a purged file.
    pub fn start(&self) -> Option<&Snapshot> {
        let valid = |snapshot: &&Snapshot| snapshot.index <= self.found.state.commit;
        self.found.snapshots.iter().rev().find(valid)
    }

    /// The latest snapshot records, in the order in which they were written.
    pub fn snapshots(&self) -> impl DoubleEndedIterator<Item = &Snapshot> {
        self.found.snapshots.iter()
    }

    /// The first index of the log's gapless tail.
    pub fn first(&self) -> RaftIndex {
        self.found.log.first()
    }

    /// Index and term of the last entry, which may be in a snapshot; None if the log never had an
    /// entry.
    pub fn last(&self) -> Option<(RaftIndex, Term)> {
        self.found.log.last()
    }

    /// The term of an entry that is in the log or is the last one of a snapshot; None otherwise.
    pub fn term_of(&self, index: RaftIndex) -> Option<Term> {
        self.found.log.term_of(index).or_else(|| {
            let at = |snapshot: &&Snapshot| snapshot.index == index;
            self.found.snapshots.iter().rev().find(at).map(|found| found.term)
        })
    }

    pub fn gaps(&self) -> Vec<Gap> {
        self.found.log.gaps()
    }

    /// How many entries were written and later replaced by those of another leader.
    pub fn overwritten(&self) -> u64 {
        self.found.log.overwritten()
    }

    /// The etcd version that applied an entry, if the log is a capture that recorded it.
    pub fn etcd_version_at(&self, index: RaftIndex) -> Option<Version> {
        let after = self.found.etcd_versions.iter().rfind(|(start, _)| *start < index);
        after.map(|(_, release)| *release)
    }

    /// True for a log written by `run --capture`, which contains only committed entries.
    pub fn is_captured(&self) -> bool {
        !self.found.etcd_versions.is_empty()
    }

    pub fn end(&self) -> &WalEnd {
        &self.end
    }

    /// A writer that continues the log in a new file.
    pub fn writer(&self) -> WalWriter {
        WalWriter::new(self.metadata, self.chain)
    }

    /// The files that were read, in order.
    pub fn files(&self) -> impl ExactSizeIterator<Item = SegmentName> {
        self.starts.iter().map(|start| start.name)
    }
}

pub(super) fn open<S: Segments>(
    segments: &S,
    name: SegmentName,
    chain: u32,
) -> Result<Decoder<S::Reader>, WalError> {
    let segment = segments.open(name);
    let segment = segment.map_err(|error| io(name, "open", error))?;
    Ok(Decoder::new(segment, chain))
}

pub(super) fn io(name: SegmentName, what: &'static str, source: std::io::Error) -> WalError {
    message!["{what} {name}: {source}"].into()
}

fn damaged(name: SegmentName, offset: u64, problem: RecordProblem) -> WalError {
    WalError::Damaged { file: name.to_string(), offset, problem }
}

/// What the records say about the log.
#[derive(Debug, Default)]
pub(super) struct FirstPass {
    pub(super) log: LogShape,
    metadata: Option<Metadata>,
    state: HardState,
    snapshots: VecDeque<Snapshot>,
    /// Each etcd version of the primary, with the index after which it ran. Only captured logs have
    /// these.
    etcd_versions: Vec<(RaftIndex, Version)>,
}

impl FirstPass {
    /// Reads one file. Returns the running checksum at its end, and how the file ends.
    fn file<R: Read>(
        &mut self,
        mut decoder: Decoder<R>,
        name: SegmentName,
        is_last: bool,
    ) -> Result<(u32, WalEnd), WalError> {
        let mut at_head = true;
        loop {
            let offset = decoder.offset;
            let step = decoder.next().map_err(|error| io(name, "read", error))?;
            let record = match step {
                Decoded::Record(record) => record,
                Decoded::Eof if !is_last || !at_head => return Ok((decoder.chain, WalEnd::Clean)),
                Decoded::Zero if !is_last => return Ok((decoder.chain, WalEnd::Clean)),
                // A file gets its final name only after its header is written, so it cannot be
                // empty.
                Decoded::Eof => return Err(damaged(name, offset, RecordProblem::NoHead)),
                Decoded::Zero => {
                    let after = scan_rest(&mut decoder).map_err(|error| io(name, "read", error))?;
                    if at_head && after == TailContent::Nothing {
                        return Err(damaged(name, offset, RecordProblem::NoHead));
                    }
                    return Ok((decoder.chain, end_at(name, offset, None, after)));
                }
                Decoded::Flaw(flaw) if is_last && flaw.torn => {
                    let chain = decoder.chain;
                    return Ok((chain, torn(&mut decoder, name, offset, flaw)?));
                }
                Decoded::Flaw(flaw) => return Err(damaged(name, offset, flaw.problem)),
            };
            if at_head && record != WalRecord::Crc {
                return Err(damaged(name, offset, RecordProblem::NoHead));
            }
            at_head = false;
            self.record(record).map_err(|problem| damaged(name, offset, problem))?;
        }
    }

    fn record(&mut self, record: WalRecord) -> Result<(), RecordProblem> {
        match record {
            WalRecord::Crc => {}
            WalRecord::Metadata(metadata) => {
                if *self.metadata.get_or_insert(metadata) != metadata {
                    return Err(RecordProblem::Metadata);
                }
            }
            WalRecord::State(state) => self.state = state,
            WalRecord::Entry(entry) => {
                self.log.push(RaftIndex(entry.index), Term(entry.term))?;
            }
            WalRecord::Snapshot(snapshot) => {
                self.log.snapshot(&snapshot);
                if let Some(release) = snapshot.etcd_version
                    && self.etcd_versions.last().map(|last| last.1) != Some(release)
                {
                    if self.etcd_versions.len() == SNAPSHOTS_MAX {
                        return Err(RecordProblem::TooMany(SNAPSHOTS_MAX, "releases"));
                    }
                    self.etcd_versions.push((snapshot.index, release));
                }
                if self.snapshots.len() == SNAPSHOTS_MAX {
                    self.snapshots.pop_front();
                }
                self.snapshots.push_back(snapshot);
            }
        }
        Ok(())
    }
}

fn torn<R: Read>(
    decoder: &mut Decoder<R>,
    file: SegmentName,
    offset: u64,
    flaw: BadRecord,
) -> Result<WalEnd, WalError> {
    let after = if matches!(flaw.problem, RecordProblem::PastEndOfFile { .. }) {
        after_length(decoder)
    } else {
        after_record(decoder, flaw.stated)
    };
    let after = after.map_err(|error| io(file, "read", error))?;
    Ok(end_at(file, offset, Some(flaw.problem), after))
}

/// `problem` is None for a zero length.
fn end_at(
    file: SegmentName,
    offset: u64,
    problem: Option<RecordProblem>,
    after: TailContent,
) -> WalEnd {
    match (after, problem) {
        (TailContent::Nothing, None) => WalEnd::Clean,
        (TailContent::Nothing, Some(problem)) => WalEnd::Torn { file, offset, problem },
        (TailContent::Bytes | TailContent::Records, problem) => {
            WalEnd::Suspect { file, offset, problem, records: after == TailContent::Records }
        }
    }
}
