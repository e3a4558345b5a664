//! Encodes and decodes raft messages for the peer streams and POST bodies. This directory contains
//! the single-message functions and the incremental decoder for streams. Pure.
//!
//! Invariants: a length field alone never allocates memory; a frame stays within the decoder's
//! limit both on the wire and decoded; entry payloads are slices of the received bytes; an unknown
//! field is reported as [`CodecError::Unknown`], never silently dropped.
//!
//! # Source
//! etcd 3.3 to 3.7 `rafthttp/msg_codec.go`, `rafthttp/msgappv2_codec.go`.

mod stream;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use etcd_syncer_base::etcd::pb::raftpb::Message;
use etcd_syncer_base::etcd::schema::{self, Schema, SchemaError};
use etcd_syncer_base::etcd::wire::WireFields;
use prost::Message as _;

pub use stream::StreamDecoder;

/// The shortest link heartbeat on the message stream that every etcd version accepts: a
/// `MsgHeartbeat` without sender or recipient.
pub const LINK_HEARTBEAT_MESSAGE: &[u8] = &[0, 0, 0, 0, 0, 0, 0, 2, 0x08, 0x08];

/// The only frame ever written to a msgapp stream (rule H4).
pub const LINK_HEARTBEAT_MSGAPP: &[u8] = &[0];

/// etcd's own limit on one message of the message stream.
pub const MESSAGE_BYTES_MAX: usize = 512 << 20;

/// Memory overhead of a decoded entry, counted against the frame limit.
const ENTRY_COST_BYTES: usize = 64;

// Nearly all frames are messages: boxing them would save nothing.
#[allow(clippy::large_enum_variant)]
#[derive(Clone, Debug, PartialEq)]
pub enum Frame {
    LinkHeartbeat,
    Message(Message),
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    /// Well-formed, but with an unknown field. Ignoring the field could lose data, so replication
    /// halts instead of redialling.
    #[error("{0}: the primary runs an etcd version that this etcd-syncer does not support")]
    Unknown(SchemaError),
    /// A frame exceeds the limit, on the wire or once decoded.
    #[error("a frame of {claimed_bytes} bytes exceeds the limit of {limit_bytes}")]
    TooLong { claimed_bytes: u64, limit_bytes: u64 },
    #[error("unknown msgapp frame kind {kind}")]
    FrameKind { kind: u8 },
    #[error("corrupt frame: {what}")]
    Corrupt { what: &'static str },
    #[error("corrupt frame: {0}")]
    Malformed(SchemaError),
    #[error("cannot decode a raft message")]
    Decode(#[from] prost::DecodeError),
}

/// Encodes one frame of the message stream.
pub fn encode_message(message: &Message) -> Bytes {
    let mut frame = (message.encoded_len() as u64).to_be_bytes().to_vec();
    frame.extend(message.encode_to_vec());
    frame.into()
}

/// `limit_bytes` bounds the length of the message plus 64 bytes for each entry.
pub fn decode_message(bytes: Bytes, limit_bytes: usize) -> Result<Message, CodecError> {
    check_fields(&schema::RAFTPB_MESSAGE, "raftpb.Message", &bytes)?;
    let overhead = entry_count(&bytes).saturating_mul(ENTRY_COST_BYTES);
    check_length(bytes.len().saturating_add(overhead) as u64, limit_bytes)?;
    Ok(Message::decode(bytes)?)
}

fn check_fields(schema: &Schema, name: &str, bytes: &[u8]) -> Result<(), CodecError> {
    schema.check(name, bytes).map_err(|finding| match finding {
        SchemaError::UnknownField { .. } => CodecError::Unknown(finding),
        SchemaError::WrongType { .. } | SchemaError::Malformed { .. } | SchemaError::TooDeep => {
            CodecError::Malformed(finding)
        }
    })
}

/// Counts the entries of a message without allocating them.
fn entry_count(message: &[u8]) -> usize {
    const ENTRIES: u64 = 7;
    let mut fields = WireFields::of(message);
    let numbers = std::iter::from_fn(|| fields.next_field().ok().flatten());
    numbers.filter(|(number, _)| *number == ENTRIES).count()
}

fn check_length(claimed_bytes: u64, limit_bytes: usize) -> Result<usize, CodecError> {
    match usize::try_from(claimed_bytes) {
        Ok(length) if length <= limit_bytes => Ok(length),
        _ => Err(CodecError::TooLong { claimed_bytes, limit_bytes: limit_bytes as u64 }),
    }
}
