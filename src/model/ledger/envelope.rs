//! The envelope of every ledger record: a header that identifies the record, a checksum and
//! optional compression. Pure.
//!
//! ```text
//! 0   format, 1
//! 1   kind: 1 chunk of a base, 2 journal, 3 group
//! 2   compression of the body: 0 none, 1 lz4 block
//! 3   zero
//! 4   u64 generation of the base; 0 for the other kinds
//! 12  u64 number of the chunk, journal or group
//! 20  u32 length of the uncompressed body
//! 24  u32 CRC-32C of bytes 0..24 and the stored body
//! 28  body
//! ```
//! Numbers are little-endian.

use bytes::Bytes;

const FORMAT: u8 = 1;
const HEADER_BYTES: usize = 28;
const CRC_AT: usize = 24;
/// A smaller body is not worth compressing.
const PACK_BYTES_MIN: usize = 256;
/// Limits the uncompressed body. No valid body is larger, since a journal must fit into a request
/// to the standby.
const BODY_BYTES_MAX: usize = 64 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// A chunk of the base with this generation.
    Chunk { generation: u64, number: u64 },
    /// The changes of one batch.
    Journal { number: u64 },
    /// The changes of several batches, stored separately.
    Group { number: u64 },
}

/// Why a stored value is not the expected ledger record.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    #[error("the record is damaged")]
    Damaged,
    #[error("the record has format {0}, but this version reads only format {FORMAT}")]
    Format(u8),
    #[error("the record is stored under the wrong key")]
    Misplaced,
    /// The checksum is valid, but the body cannot be decoded.
    #[error("the record is malformed ({0})")]
    Malformed(&'static str),
}

pub(super) fn seal(kind: Kind, body: &[u8]) -> Bytes {
    let packed = (body.len() >= PACK_BYTES_MIN).then(|| lz4_flex::block::compress(body));
    let packed = packed.filter(|packed| packed.len() < body.len());
    let (packing, content) = match &packed {
        Some(packed) => (1, packed.as_slice()),
        None => (0, body),
    };
    let length = u32::try_from(body.len()).unwrap_or(u32::MAX);
    let mut record = Vec::with_capacity(HEADER_BYTES + content.len());
    record.extend(label(kind, packing));
    record.extend(length.to_le_bytes());
    let crc = crc32c::crc32c_append(crc32c::crc32c(&record), content);
    record.extend(crc.to_le_bytes());
    record.extend(content);
    record.into()
}

/// Verifies a record's checksum and that it is `kind`, and returns its uncompressed body.
pub(super) fn open(kind: Kind, record: &[u8]) -> Result<Vec<u8>, RecordError> {
    let (header, content) = record.split_at_checked(HEADER_BYTES).ok_or(RecordError::Damaged)?;
    let (described, crc) = header.split_at(CRC_AT);
    if crc32c::crc32c_append(crc32c::crc32c(described), content).to_le_bytes() != crc {
        return Err(RecordError::Damaged);
    }
    let (format, packing) = (described[0], described[2]);
    if format != FORMAT {
        return Err(RecordError::Format(format));
    }
    let length = described
        .strip_prefix(label(kind, packing).as_slice())
        .ok_or(RecordError::Misplaced)?
        .try_into()
        .map_or(usize::MAX, |bytes| u32::from_le_bytes(bytes) as usize);
    if length > BODY_BYTES_MAX {
        return Err(RecordError::Malformed("too long"));
    }
    match packing {
        0 if content.len() == length => Ok(content.to_vec()),
        1 => {
            let mut body = vec![0; length];
            match lz4_flex::block::decompress_into(content, &mut body) {
                Ok(written) if written == length => Ok(body),
                Ok(_) | Err(_) => Err(RecordError::Malformed("invalid compressed data")),
            }
        }
        _ => Err(RecordError::Malformed("unknown compression")),
    }
}

/// The header fields before the length.
fn label(kind: Kind, packing: u8) -> Vec<u8> {
    let (kind, generation, number) = match kind {
        Kind::Chunk { generation, number } => (1, generation, number),
        Kind::Journal { number } => (2, 0, number),
        Kind::Group { number } => (3, 0, number),
    };
    let start: &[u8] = &[FORMAT, kind, packing, 0];
    [start, &generation.to_le_bytes(), &number.to_le_bytes()].concat()
}
