//! Inspects the bytes after the apparent end of a log, so that the first pass can tell a torn write
//! from corruption. Pure.
//!
//! etcd silently discards these bytes, even valid records that follow a corrupt one. Here, an end
//! that is followed by data is not considered clean.

use std::io::{self, Read};

use super::decoder::{Decoded, Decoder};
use super::frame::{ALIGNMENT, LENGTH_BYTES, Length};
use super::segments::read_up_to;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TailContent {
    /// Only zeros, or the end of the file.
    Nothing,
    /// Non-zero data without a recognizable record, or more padding than etcd leaves.
    Bytes,
    /// At least one frame that looks like a record.
    Records,
}

/// Inspects the bytes after a record with invalid content. `stated` is that record's stored
/// checksum, if readable, from which the next record's checksum continues.
pub(super) fn after_record<R: Read>(
    decoder: &mut Decoder<R>,
    stated: Option<u32>,
) -> io::Result<TailContent> {
    if let Some(stated) = stated {
        decoder.chain = stated;
        match decoder.next()? {
            Decoded::Record(_) => return Ok(TailContent::Records),
            Decoded::Eof => return Ok(TailContent::Nothing),
            Decoded::Flaw(_) => return Ok(TailContent::Bytes),
            Decoded::Zero => {}
        }
    }
    scan_rest(decoder)
}

/// Inspects the bytes after a length field that exceeds the file. In a truncated file they are the
/// start of the record, so only further records prove that the length itself is corrupt.
pub(super) fn after_length<R: Read>(decoder: &mut Decoder<R>) -> io::Result<TailContent> {
    Ok(match scan_rest(decoder)? {
        TailContent::Nothing | TailContent::Bytes => TailContent::Nothing,
        TailContent::Records => TailContent::Records,
    })
}

const CHUNK_BYTES: u64 = 1 << 16;
/// etcd preallocates 64 MB for a file, so a much longer rest is not its unused space.
const REST_BYTES_MAX: u64 = 1 << 30;
/// The bytes needed to recognize a frame: its length, record type, checksum and data length.
const FRAME_PREFIX_BYTES: usize = 8 + 2 + 6 + 6;

/// Scans the rest of the file for frames. The decoder must be at an aligned offset.
pub(super) fn scan_rest<R: Read>(decoder: &mut Decoder<R>) -> io::Result<TailContent> {
    let mut found = TailContent::Nothing;
    let mut window: Vec<u8> = Vec::new();
    for _ in 0..REST_BYTES_MAX / CHUNK_BYTES {
        let chunk = read_up_to(&mut decoder.segment.reader, CHUNK_BYTES)?;
        let is_last = chunk.is_empty();
        if !is_zero(&chunk) {
            found = TailContent::Bytes;
        } else if !is_last && is_zero(&window) {
            window.clear();
            continue;
        }
        window.extend(chunk);
        let mut at = 0;
        // At the end of the file, fewer than `FRAME_PREFIX_BYTES` may remain.
        while at + FRAME_PREFIX_BYTES <= window.len() || (is_last && at < window.len()) {
            if window.get(at..).is_some_and(looks_like_a_frame) {
                return Ok(TailContent::Records);
            }
            at += usize::try_from(ALIGNMENT).unwrap_or(1);
        }
        if is_last {
            return Ok(found);
        }
        window.drain(..at.min(window.len()));
    }
    Ok(TailContent::Bytes)
}

/// Compares in blocks, because a preallocated file has up to 64 MB of zeros.
fn is_zero(bytes: &[u8]) -> bool {
    const ZEROS: [u8; 4096] = [0; 4096];
    let mut blocks = bytes.chunks(ZEROS.len());
    blocks.all(|block| ZEROS.get(..block.len()) == Some(block))
}

/// True if `bytes` starts with a frame whose length field matches the lengths inside its record.
fn looks_like_a_frame(bytes: &[u8]) -> bool {
    let Some((field, record)) = bytes.split_first_chunk::<8>() else {
        return false;
    };
    let Length::Frame { record: length, .. } = Length::of(*field) else {
        return false;
    };
    let Some(([0x08, kind, 0x10], mut rest)) = record.split_first_chunk::<3>() else {
        return false;
    };
    if !(1..=5).contains(kind) || varint(&mut rest).is_none() {
        return false;
    }
    let head = LENGTH_BYTES + length;
    let so_far = |rest: &[u8]| (bytes.len() - rest.len()) as u64;
    if so_far(rest) == head {
        return true;
    }
    let Some((0x1a, mut rest)) = rest.split_first().map(|(tag, rest)| (*tag, rest)) else {
        return false;
    };
    varint(&mut rest).is_some_and(|data| so_far(rest).checked_add(data) == Some(head))
}

/// Decodes a varint of at most five bytes.
fn varint(bytes: &mut &[u8]) -> Option<u64> {
    let before = bytes.len();
    let number = prost::encoding::decode_varint(bytes).ok()?;
    (before - bytes.len() <= 5).then_some(number)
}
