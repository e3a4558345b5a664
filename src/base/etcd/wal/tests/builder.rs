//! Builds WAL files in memory, record by record, as etcd writes them.

use std::io;

use bytes::Bytes;
use prost::Message as _;

use crate::etcd::ids::{ClusterId, MemberId};
use crate::etcd::pb::{raftpb, storagepb};
use crate::etcd::wal::{Metadata, Segment, SegmentName, Segments, Wal, WalError, WalWriter};

#[derive(Clone, Debug, Default)]
pub(super) struct MemorySegments(pub(super) Vec<(SegmentName, Bytes)>);

impl Segments for MemorySegments {
    type Reader = io::Cursor<Bytes>;

    fn names(&self) -> Result<Vec<SegmentName>, WalError> {
        Ok(self.0.iter().map(|(name, _)| *name).collect())
    }

    fn open(&self, name: SegmentName) -> io::Result<Segment<Self::Reader>> {
        let found = self.0.iter().find(|(other, _)| *other == name);
        let (_, bytes) = found.ok_or(io::ErrorKind::NotFound)?;
        Ok(Segment {
            length: u64::try_from(bytes.len()).map_err(io::Error::other)?,
            reader: io::Cursor::new(bytes.clone()),
        })
    }

    fn location(&self) -> String {
        "memory".to_owned()
    }
}

/// A log under construction.
#[derive(Clone, Debug)]
pub(super) struct Log {
    pub(super) files: Vec<(SegmentName, Vec<u8>)>,
    writer: WalWriter,
}

impl Default for Log {
    fn default() -> Self {
        let metadata = Metadata { member: MemberId(7), cluster: ClusterId(9) };
        Self { files: Vec::new(), writer: WalWriter::new(metadata, 0) }
    }
}

impl Log {
    /// The initial log of a new member.
    pub(super) fn new() -> Self {
        let mut log = Self::default();
        log.cut(0);
        log.snapshot(0, 0);
        log
    }

    /// Starts a new file with its CRC and metadata records.
    pub(super) fn cut(&mut self, index: u64) -> &mut Self {
        let sequence = self.files.last().map_or(0, |(name, _)| name.sequence + 1);
        let mut head = Vec::new();
        self.writer.identity(&mut head);
        self.files.push((SegmentName { sequence, index }, head));
        self
    }

    pub(super) fn last(&mut self) -> &mut Vec<u8> {
        &mut self.files.last_mut().unwrap().1
    }

    pub(super) fn record(&mut self, kind: i64, data: Vec<u8>) -> &mut Self {
        let (_, file) = self.files.last_mut().unwrap();
        self.writer.record(kind, data, file);
        self
    }

    pub(super) fn entry(&mut self, index: u64, term: u64, data: &[u8]) -> &mut Self {
        let entry = raftpb::Entry { r#type: 0, term, index, data: Bytes::copy_from_slice(data) };
        self.record(2, entry.encode_to_vec())
    }

    pub(super) fn entries(&mut self, indexes: std::ops::RangeInclusive<u64>, term: u64) {
        for index in indexes {
            self.entry(index, term, format!("{term}.{index}").as_bytes());
        }
    }

    pub(super) fn state(&mut self, term: u64, commit: u64) -> &mut Self {
        let state = storagepb::HardState { term, vote: 7, commit };
        self.record(3, state.encode_to_vec())
    }

    pub(super) fn snapshot(&mut self, index: u64, term: u64) -> &mut Self {
        let snapshot = storagepb::WalSnapshot { index, term, ..storagepb::WalSnapshot::default() };
        self.record(5, snapshot.encode_to_vec())
    }

    /// Appends zeros, as in a file that etcd has preallocated.
    pub(super) fn prepared(&mut self) -> &mut Self {
        self.last().extend([0; 4096]);
        self
    }

    pub(super) fn open(&self) -> Result<Wal<MemorySegments>, WalError> {
        let files = self.files.iter();
        let files = files.map(|(name, bytes)| (*name, Bytes::from(bytes.clone())));
        Wal::open(MemorySegments(files.collect()))
    }
}

/// The index and payload of every entry in the log.
pub(super) fn all(wal: &Wal<MemorySegments>) -> Vec<(u64, String)> {
    let entries = wal.all_entries().map(Result::unwrap);
    let shown = entries.map(|entry| {
        let data = String::from_utf8_lossy(&entry.data).into_owned();
        (entry.index, data)
    });
    shown.collect()
}
