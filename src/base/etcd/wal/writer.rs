//! Encodes records in etcd's WAL format, for `run --capture`. The caller writes the bytes to a
//! file. Pure.

use prost::Message as _;

use super::frame::{ALIGNMENT, PADDED};
use super::record::{self, HardState, Metadata, Snapshot};
use crate::etcd::pb::{raftpb, storagepb};

/// Encodes a log's records. Their checksums are chained, so the caller must write each record
/// exactly once, in order.
#[derive(Clone, Debug)]
pub struct WalWriter {
    metadata: Metadata,
    /// Running CRC-32C of all records so far.
    chain: u32,
}

impl WalWriter {
    /// `chain` is the running checksum at the end of the existing log, or 0 for a new log.
    pub fn new(metadata: Metadata, chain: u32) -> Self {
        Self { metadata, chain }
    }

    /// Appends the header records of a file whose entries follow `start`, and marks `start` as
    /// committed.
    pub fn head(&mut self, start: &Snapshot, out: &mut Vec<u8>) {
        self.identity(out);
        let state = HardState { term: start.term, commit: start.index, ..HardState::default() };
        self.state(state, out);
        self.record(record::SNAPSHOT, start.to_message().encode_to_vec(), out);
    }

    /// Appends the CRC and metadata records that start every file.
    pub(super) fn identity(&mut self, out: &mut Vec<u8>) {
        let crc = storagepb::Record {
            r#type: record::CRC,
            crc: self.chain,
            ..storagepb::Record::default()
        };
        frame(&crc, out);
        let metadata = storagepb::Metadata {
            node_id: self.metadata.member.0,
            cluster_id: self.metadata.cluster.0,
        };
        self.record(record::METADATA, metadata.encode_to_vec(), out);
    }

    pub fn entry(&mut self, entry: &raftpb::Entry, out: &mut Vec<u8>) {
        self.record(record::ENTRY, entry.encode_to_vec(), out);
    }

    pub fn state(&mut self, state: HardState, out: &mut Vec<u8>) {
        let state =
            storagepb::HardState { term: state.term.0, vote: state.vote.0, commit: state.commit.0 };
        self.record(record::STATE, state.encode_to_vec(), out);
    }

    pub(super) fn record(&mut self, kind: i64, data: Vec<u8>, out: &mut Vec<u8>) {
        self.chain = crc32c::crc32c_append(self.chain, &data);
        let record = storagepb::Record { r#type: kind, crc: self.chain, data: data.into() };
        frame(&record, out);
    }
}

/// Appends a record with its length field and padding. `out` must end at a frame boundary.
fn frame(record: &storagepb::Record, out: &mut Vec<u8>) {
    let record = record.encode_to_vec();
    let length = record.len() as u64;
    let padding = length.next_multiple_of(ALIGNMENT) - length;
    let field = if padding == 0 { length } else { length | PADDED | padding << 56 };
    out.extend(field.to_le_bytes());
    out.extend(record);
    out.extend((0..padding).map(|_| 0));
}
