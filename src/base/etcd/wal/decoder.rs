//! Decodes one WAL file into records and verifies their checksums, for both passes over a log.
//! Pure.

use std::io::{self, Read};

use bytes::Bytes;

use super::error::RecordProblem;
use super::frame::{LENGTH_BYTES, Length, has_zeroed_sector};
use super::record::{CRC, WalRecord, envelope};
use super::segments::{Segment, read_up_to};

/// The largest accepted record, which is more than members can send to each other in one message.
///
/// # Source
/// etcd `server/etcdserver/api/rafthttp/message.go`, `readBytesLimit`.
pub(super) const RECORD_BYTES_MAX: u64 = 512 << 20;

pub(super) struct Decoder<R> {
    pub(super) segment: Segment<R>,
    /// File offset of the next frame.
    pub(super) offset: u64,
    /// Running CRC-32C of all records so far.
    pub(super) chain: u32,
}

#[derive(Debug)]
pub(super) enum Decoded {
    Record(WalRecord),
    /// The file ends after a record.
    Eof,
    /// A length field of zero, which normally marks the start of the unwritten, preallocated space.
    Zero,
    Flaw(BadRecord),
}

/// Why a record cannot be used.
#[derive(Debug)]
pub(super) struct BadRecord {
    pub(super) problem: RecordProblem,
    /// True if a torn write can explain the problem.
    pub(super) torn: bool,
    /// The checksum stored in the record, if it is readable.
    pub(super) stated: Option<u32>,
}

impl BadRecord {
    fn torn(problem: RecordProblem) -> Decoded {
        Decoded::Flaw(Self { problem, torn: true, stated: None })
    }

    fn damage(problem: RecordProblem) -> Decoded {
        Decoded::Flaw(Self { problem, torn: false, stated: None })
    }
}

impl<R: Read> Decoder<R> {
    /// `chain` is the checksum of the preceding records, or 0 if unknown.
    pub(super) fn new(segment: Segment<R>, chain: u32) -> Self {
        Self { segment, offset: 0, chain }
    }

    /// The decoder is known to be positioned at the next frame only after a [`Decoded::Record`].
    pub(super) fn next(&mut self) -> io::Result<Decoded> {
        let left = self.segment.length.saturating_sub(self.offset);
        let head = read_up_to(&mut self.segment.reader, LENGTH_BYTES.min(left))?;
        if head.is_empty() {
            return Ok(Decoded::Eof);
        }
        let Ok(field) = <[u8; 8]>::try_from(head.as_slice()) else {
            return Ok(BadRecord::torn(RecordProblem::ShortLength));
        };
        let (record, padding) = match Length::of(field) {
            Length::End => return Ok(Decoded::Zero),
            Length::Invalid => return Ok(BadRecord::damage(RecordProblem::Length(field))),
            Length::Frame { record, padding } => (record, padding),
        };
        let left = left - LENGTH_BYTES;
        if record + padding > left {
            return Ok(BadRecord::torn(RecordProblem::PastEndOfFile { record, left }));
        }
        if record > RECORD_BYTES_MAX {
            return Ok(BadRecord::damage(RecordProblem::TooLong(record)));
        }
        let frame = read_up_to(&mut self.segment.reader, record + padding)?;
        if (frame.len() as u64) < record + padding {
            return Ok(BadRecord::torn(RecordProblem::PastEndOfFile {
                record,
                left: frame.len() as u64,
            }));
        }
        let begin = self.offset + LENGTH_BYTES;
        self.offset = begin + record + padding;
        Ok(self.check(Bytes::from(frame), record, begin))
    }

    fn check(&mut self, frame: Bytes, record: u64, begin: u64) -> Decoded {
        let torn = |problem, stated| {
            Decoded::Flaw(BadRecord { problem, torn: has_zeroed_sector(&frame, begin), stated })
        };
        let end = usize::try_from(record).unwrap_or(frame.len());
        let envelope = match envelope(frame.slice(..end.min(frame.len()))) {
            Ok(envelope) => envelope,
            Err(problem) => return torn(problem, None),
        };
        let stated = envelope.crc;
        if envelope.r#type == CRC {
            if self.chain != 0 && self.chain != stated {
                let chain = self.chain;
                return BadRecord::damage(RecordProblem::BrokenCrcChain { chain, stated });
            }
            self.chain = stated;
            return Decoded::Record(WalRecord::Crc);
        }
        let computed = crc32c::crc32c_append(self.chain, &envelope.data);
        if computed != stated {
            return torn(RecordProblem::Checksum { stated, computed }, Some(stated));
        }
        self.chain = computed;
        match WalRecord::of(envelope) {
            Ok(record) => Decoded::Record(record),
            Err(problem) => BadRecord::damage(problem),
        }
    }
}
