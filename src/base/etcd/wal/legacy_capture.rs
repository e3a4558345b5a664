//! Reads the capture files of etcd-syncer release 61993ad by converting them to a WAL file on the
//! fly. Pure.
//!
//! ```text
//!  file   magic frame*             the first frame contains the header, each other one an entry
//!  frame  length check payload checksum padding
//! ```
//!
//! - `length` is the payload's length in 4 bytes, and `check` is a CRC-32C of the magic and
//!   `length`. Numbers are little-endian.
//! - `checksum` is a CRC-32C of the payloads of all frames so far.
//! - Frames start at multiples of 8.

use std::io::{self, Read};

use bytes::Bytes;
use prost::Message;

use super::decoder::RECORD_BYTES_MAX;
use super::frame::SECTOR_BYTES;
use super::record::{Metadata, SNAPSHOT, Snapshot};
use super::segments::read_up_to;
use super::writer::WalWriter;
use crate::etcd::ids::{ClusterId, MemberId, RaftIndex, Term};
use crate::etcd::pb::raftpb;
use crate::etcd::version::Version;

pub(super) const MAGIC: [u8; 8] = *b"etcdsynL";
const FORMAT: u32 = 1;
const ALIGNMENT: usize = 8;
const HEAD_BYTES: u64 = 8;
const CHECKSUM_BYTES: u64 = 4;

#[derive(Clone, PartialEq, Message)]
struct CaptureHeader {
    #[prost(uint32, tag = "1")]
    format: u32,
    #[prost(uint64, tag = "2")]
    cluster: u64,
    #[prost(uint64, tag = "3")]
    member: u64,
    #[prost(string, tag = "4")]
    etcd_version: String,
    /// Index of the entry before the first captured one; 0 if the capture starts at the cluster's
    /// creation.
    #[prost(uint64, tag = "5")]
    index: u64,
    #[prost(uint64, tag = "6")]
    term: u64,
    #[prost(message, optional, tag = "7")]
    conf_state: Option<raftpb::ConfState>,
}

#[derive(Clone, PartialEq, Message)]
struct Captured {
    #[prost(message, optional, tag = "1")]
    entry: Option<raftpb::Entry>,
    /// The etcd version that applied this and later entries. Set only when the version changes.
    #[prost(string, tag = "2")]
    etcd_version: String,
}

/// Reads a legacy capture file, and yields the bytes of a WAL file with the same entries.
#[derive(Debug)]
pub(super) struct LegacyCaptureReader<R> {
    input: R,
    /// File offset of the next frame.
    offset: u64,
    /// Checksum of all payloads so far.
    chain: u32,
    /// Index and term of the last entry.
    last: (u64, u64),
    /// None until the header has been read.
    writer: Option<WalWriter>,
    converted: io::Cursor<Vec<u8>>,
    has_ended: bool,
    /// True if the file ends in a torn write.
    is_torn: bool,
}

impl<R: Read> LegacyCaptureReader<R> {
    pub(super) fn new(input: R) -> Self {
        Self {
            input,
            offset: 0,
            chain: 0,
            last: (0, 0),
            writer: None,
            converted: io::Cursor::default(),
            has_ended: false,
            is_torn: false,
        }
    }

    fn convert(&mut self) -> io::Result<Vec<u8>> {
        let mut out = Vec::new();
        let Some(mut writer) = self.writer.take() else {
            self.writer = Some(self.begin(&mut out)?);
            return Ok(out);
        };
        match self.frame()? {
            Some(payload) => self.entry(payload, &mut writer, &mut out)?,
            None => {
                self.has_ended = true;
                // Emit a partial length field, so that the converted file is torn too.
                out.extend(self.is_torn.then_some(0));
            }
        }
        self.writer = Some(writer);
        Ok(out)
    }

    fn begin(&mut self, out: &mut Vec<u8>) -> io::Result<WalWriter> {
        if read_up_to(&mut self.input, HEAD_BYTES)? != MAGIC {
            return Err(self.damaged("this is not a captured log"));
        }
        self.offset = HEAD_BYTES;
        let payload = self.frame()?;
        let payload = payload.ok_or_else(|| self.damaged("nothing was captured"))?;
        let header = CaptureHeader::decode(payload).map_err(|error| self.damaged(error))?;
        if header.format != FORMAT {
            return Err(self.damaged(format!("unknown format {}", header.format)));
        }
        let us = Metadata { member: MemberId(header.member), cluster: ClusterId(header.cluster) };
        let mut writer = WalWriter::new(us, 0);
        self.last = (header.index, header.term);
        let start = Snapshot {
            index: RaftIndex(header.index),
            term: Term(header.term),
            conf_state: header.conf_state.filter(|_| header.index > 0),
            etcd_version: self.parse_version(&header.etcd_version)?,
        };
        writer.head(&start, out);
        Ok(writer)
    }

    fn entry(
        &mut self,
        payload: Bytes,
        writer: &mut WalWriter,
        out: &mut Vec<u8>,
    ) -> io::Result<()> {
        let captured = Captured::decode(payload).map_err(|error| self.damaged(error))?;
        let entry = captured.entry.unwrap_or_default();
        let (last, term) = self.last;
        if Some(entry.index) != last.checked_add(1) || entry.term < term {
            let found = (entry.index, entry.term);
            let what = format!("entry {found:?} follows entry {:?} (index, term)", self.last);
            return Err(self.damaged(what));
        }
        if let Some(release) = self.parse_version(&captured.etcd_version)? {
            let from_here = Snapshot {
                index: RaftIndex(last),
                term: Term(term),
                conf_state: None,
                etcd_version: Some(release),
            };
            writer.record(SNAPSHOT, from_here.to_message().encode_to_vec(), out);
        }
        writer.entry(&entry, out);
        self.last = (entry.index, entry.term);
        Ok(())
    }

    fn parse_version(&self, text: &str) -> io::Result<Option<Version>> {
        if text.is_empty() {
            return Ok(None);
        }
        let unknown = || self.damaged(format!("{text:?} is not an etcd version"));
        Version::parse(text).ok_or_else(unknown).map(Some)
    }

    /// Reads the next frame's payload. None at the end of the file or at a torn write.
    fn frame(&mut self) -> io::Result<Option<Bytes>> {
        let head = read_up_to(&mut self.input, HEAD_BYTES)?;
        let Some((length, check)) = split_head(&head) else {
            self.is_torn = !head.is_empty();
            return Ok(None);
        };
        if check != check_of(length) {
            return self.end(head, self.offset, "the length of a frame");
        }
        let length = u64::from(u32::from_le_bytes(length));
        if length > RECORD_BYTES_MAX {
            return Err(self.damaged(format!("a frame of {length} bytes")));
        }
        let begin = self.offset + HEAD_BYTES;
        let bytes = (length + CHECKSUM_BYTES).next_multiple_of(ALIGNMENT as u64);
        let body = read_up_to(&mut self.input, bytes)?;
        if (body.len() as u64) < bytes {
            self.is_torn = true;
            return Ok(None);
        }
        let (payload, rest) = body.split_at(usize::try_from(length).unwrap_or(body.len()));
        let computed = crc32c::crc32c_append(self.chain, payload);
        if !rest.starts_with(&computed.to_le_bytes()) {
            return self.end(body, begin, "the checksum of a frame");
        }
        self.chain = computed;
        self.offset = begin + bytes;
        let payload = payload.len();
        Ok(Some(Bytes::from(body).slice(..payload)))
    }

    /// Reads the rest of the file after an invalid frame, to tell a torn write from corruption.
    /// `bytes` were already read from `offset`. A torn write leaves a sector of zeros and no later
    /// frames.
    fn end(&mut self, bytes: Vec<u8>, offset: u64, what: &str) -> io::Result<Option<Bytes>> {
        let mut offset = offset;
        let mut lacks_a_sector = false;
        let mut rest = io::Cursor::new(bytes).chain(&mut self.input);
        loop {
            let sector = read_up_to(&mut rest, SECTOR_BYTES - offset % SECTOR_BYTES)?;
            if sector.is_empty() {
                break;
            }
            lacks_a_sector |= sector.iter().all(|byte| *byte == 0);
            let mut heads = sector.chunks_exact(ALIGNMENT).filter_map(split_head);
            if heads.any(|(length, check)| check == check_of(length)) {
                lacks_a_sector = false;
                break;
            }
            offset += sector.len() as u64;
        }
        self.is_torn = lacks_a_sector;
        if lacks_a_sector { Ok(None) } else { Err(self.damaged(format!("{what} is wrong"))) }
    }

    fn damaged(&self, what: impl std::fmt::Display) -> io::Error {
        let message = format!("captured log, offset {}: {what}", self.offset);
        io::Error::new(io::ErrorKind::InvalidData, message)
    }
}

impl<R: Read> Read for LegacyCaptureReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let read = self.converted.read(buffer)?;
            if read > 0 || buffer.is_empty() || self.has_ended {
                return Ok(read);
            }
            self.converted = io::Cursor::new(self.convert()?);
        }
    }
}

fn check_of(length: [u8; 4]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&MAGIC), &length)
}

/// Splits a frame header into its `length` and `check` fields.
fn split_head(head: &[u8]) -> Option<([u8; 4], u32)> {
    let (length, rest) = head.split_first_chunk::<4>()?;
    let check = rest.first_chunk::<4>()?;
    Some((*length, u32::from_le_bytes(*check)))
}
