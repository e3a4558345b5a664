//! Incremental decoder for the two kinds of peer stream, used by the dial tasks. Pure.
//!
//! A frame of the message stream is a `u64` length and a `raftpb.Message`. The msgapp stream
//! (msgappv2) has three kinds of frame:
//!
//! ```text
//! 00                                                        link heartbeat
//! 01  u64 n  n x { u64 length, raftpb.Entry }  u64 commit   continues the previous append
//! 02  u64 length, raftpb.Message                            a full message; resets term and index
//! ```
//!
//! All numbers are big-endian. Frame 01 has neither term nor index: both ends track them per
//! connection. With `n = 0` it only updates the commit index. HTTP chunk boundaries are unrelated
//! to frame boundaries.
//!
//! # Source
//! etcd 3.3 to 3.7 `rafthttp/msgappv2_codec.go` msgAppV2Decoder, `rafthttp/stream.go`
//! isLinkHeartbeatMessage.

use bytes::{Buf as _, BytesMut};
use etcd_syncer_base::etcd::ids::MemberId;
use etcd_syncer_base::etcd::pb::raftpb::{Entry, Message};
use etcd_syncer_base::etcd::schema;
use prost::Message as _;

use super::{
    CodecError, ENTRY_COST_BYTES, Frame, MESSAGE_BYTES_MAX, check_fields, check_length,
    decode_message,
};
use crate::peer::message_kind::MessageKind;

/// The minimum cost of an entry in frame 01: its length prefix and its overhead in memory.
const ENTRY_BYTES_MIN: u64 = ENTRY_COST_BYTES as u64 + 8;

#[derive(Debug)]
pub struct StreamDecoder {
    pub(super) buffer: BytesMut,
    limit_bytes: usize,
    is_msgapp: bool,
    next: Expect,
    /// The append that the next frame 01 fills in. Its term is 0 until the first full message.
    append: Message,
    append_bytes: u64,
}

#[derive(Clone, Copy, Debug)]
enum Expect {
    FrameKind,
    EntryCount,
    EntryLength { left: u64 },
    Entry { left: u64, length: usize },
    Commit,
    MessageLength,
    Message { length: usize },
}

impl Expect {
    fn entries(left: u64) -> Self {
        match left {
            0 => Self::Commit,
            left => Self::EntryLength { left },
        }
    }

    fn bytes(self) -> usize {
        match self {
            Self::FrameKind => 1,
            Self::EntryCount | Self::EntryLength { .. } | Self::Commit | Self::MessageLength => 8,
            Self::Entry { length, .. } | Self::Message { length } => length,
        }
    }
}

impl StreamDecoder {
    pub fn message(limit_bytes: usize) -> Self {
        Self {
            buffer: BytesMut::new(),
            limit_bytes: limit_bytes.min(MESSAGE_BYTES_MAX),
            is_msgapp: false,
            next: Expect::MessageLength,
            append: Message::default(),
            append_bytes: 0,
        }
    }

    pub fn msgapp(from: MemberId, to: MemberId, limit_bytes: usize) -> Self {
        Self {
            limit_bytes,
            is_msgapp: true,
            next: Expect::FrameKind,
            append: Message {
                r#type: MessageKind::App.number(),
                from: from.0,
                to: to.0,
                ..Message::default()
            },
            ..Self::message(limit_bytes)
        }
    }

    pub fn push(&mut self, chunk: &[u8]) {
        self.buffer.extend_from_slice(chunk);
    }

    /// Returns `None` until more bytes are pushed. The decoder must not be used after an error.
    pub fn next_frame(&mut self) -> Result<Option<Frame>, CodecError> {
        while self.buffer.len() >= self.next.bytes() {
            self.next = match self.next {
                Expect::FrameKind => match self.buffer.get_u8() {
                    0 => return Ok(Some(Frame::LinkHeartbeat)),
                    1 => Expect::EntryCount,
                    2 => Expect::MessageLength,
                    kind => return Err(CodecError::FrameKind { kind }),
                },
                Expect::EntryCount if self.append.term == 0 => {
                    let what = "entries before the first full message";
                    return Err(CodecError::Corrupt { what });
                }
                Expect::EntryCount => {
                    let count = self.buffer.get_u64();
                    check_length(count.saturating_mul(ENTRY_BYTES_MIN), self.limit_bytes)?;
                    self.append_bytes = 0;
                    Expect::entries(count)
                }
                Expect::EntryLength { left } => {
                    let length = check_length(self.buffer.get_u64(), self.limit_bytes)?;
                    let cost = ENTRY_BYTES_MIN.saturating_add(length as u64);
                    self.append_bytes = self.append_bytes.saturating_add(cost);
                    check_length(self.append_bytes, self.limit_bytes)?;
                    Expect::Entry { left, length }
                }
                Expect::Entry { left, length } => {
                    let bytes = self.buffer.split_to(length).freeze();
                    check_fields(&schema::RAFTPB_ENTRY, "raftpb.Entry", &bytes)?;
                    self.append.entries.push(Entry::decode(bytes)?);
                    Expect::entries(left - 1)
                }
                Expect::Commit => return self.finish_append().map(Some),
                Expect::MessageLength => Expect::Message {
                    length: check_length(self.buffer.get_u64(), self.limit_bytes)?,
                },
                Expect::Message { length } => return self.finish_message(length).map(Some),
            };
        }
        Ok(None)
    }

    fn finish_append(&mut self) -> Result<Frame, CodecError> {
        let entries = std::mem::take(&mut self.append.entries);
        let message = Message {
            entries,
            log_term: self.append.term,
            commit: self.buffer.get_u64(),
            ..self.append.clone()
        };
        let last = message.index.checked_add(message.entries.len() as u64);
        let what = "index overflow";
        self.append.index = last.ok_or(CodecError::Corrupt { what })?;
        self.next = Expect::FrameKind;
        Ok(Frame::Message(message))
    }

    fn finish_message(&mut self, length: usize) -> Result<Frame, CodecError> {
        let message = decode_message(self.buffer.split_to(length).freeze(), self.limit_bytes)?;
        if self.is_msgapp {
            self.append.term = message.term;
            self.append.index = message.last_index();
            self.next = Expect::FrameKind;
        } else {
            self.next = Expect::MessageLength;
            let is_heartbeat = message.r#type == MessageKind::Heartbeat.number();
            if is_heartbeat && message.from == 0 && message.to == 0 {
                return Ok(Frame::LinkHeartbeat);
            }
        }
        Ok(Frame::Message(message))
    }
}
