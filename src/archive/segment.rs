//! The content of a segment: records, each preceded by its CRC-32C and length. The spool has the
//! same bytes, and the store has them in an LZ4 frame. Pure.

use std::io::{self, Read as _};

use bytes::{Buf as _, Bytes};
use etcd_syncer_base::etcd::pb::archivepb::Record;
use lz4_flex::frame::FrameDecoder;
use prost::Message as _;

const HEADER_BYTES: usize = 12;

/// The index at which the log ends with the record.
pub(super) fn last_index(record: &Record) -> u64 {
    let of_events = record.events.last().map(|event| event.mod_revision.unsigned_abs());
    let of_entries = record.entries.last().map(|entry| entry.index);
    of_entries.or(of_events).unwrap_or(record.after)
}

pub(super) fn framed(record: &Record) -> Vec<u8> {
    let length = record.encoded_len();
    let mut frame = Vec::with_capacity(HEADER_BYTES + length);
    frame.extend([0; 4]);
    frame.extend((length as u64).to_be_bytes());
    record.encode_raw(&mut frame);
    // The CRC includes the length, so that the zeros after a power loss are no valid record.
    let crc = crc32c::crc32c(&frame[4..]);
    frame[..4].copy_from_slice(&crc.to_be_bytes());
    frame
}

/// Removes the first frame from `rest`, and returns its encoded record. `None` unless the frame is
/// complete and intact.
pub(super) fn take_frame(rest: &mut Bytes) -> Option<Bytes> {
    let mut header = rest.get(..HEADER_BYTES)?;
    let crc = header.get_u32();
    let length = usize::try_from(header.get_u64()).ok()?;
    let end = length.checked_add(HEADER_BYTES)?;
    (crc32c::crc32c(rest.get(4..end)?) == crc).then(|| rest.split_to(end).slice(HEADER_BYTES..))
}

pub(super) fn decode(stored: &[u8]) -> io::Result<Vec<Record>> {
    let mut frames = Vec::new();
    FrameDecoder::new(stored).read_to_end(&mut frames)?;
    let mut rest = Bytes::from(frames);
    let mut records = Vec::new();
    while !rest.is_empty() {
        let frame = take_frame(&mut rest).ok_or_else(|| io::Error::other("invalid record"))?;
        records.push(Record::decode(frame)?);
    }
    Ok(records)
}
