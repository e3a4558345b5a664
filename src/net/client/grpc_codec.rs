//! The codec for raw gRPC calls. It is the same for all message types, and its buffers start small:
//! allocating tonic's default of 8 KiB in each direction is a large share of the cost of a small
//! request.

use bytes::{Buf as _, Bytes};
use prost::{EncodeError, Message};
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

/// Writes a request directly into tonic's buffer.
pub(super) type Encode =
    Box<dyn FnOnce(&mut EncodeBuf<'_>) -> Result<(), EncodeError> + Send + Sync>;

pub(super) fn encode(request: impl Message + 'static) -> Encode {
    Box::new(move |buffer| request.encode(buffer))
}

/// A malformed response is an internal error, as with tonic's own protobuf codec.
pub(super) fn decode<A: Message + Default>(response: Bytes) -> Result<A, Status> {
    A::decode(response).map_err(|error| Status::internal(error.to_string()))
}

pub(super) struct RawCodec;

fn small_buffers() -> BufferSettings {
    BufferSettings::new(256, 32 << 10)
}

impl Codec for RawCodec {
    type Encode = Encode;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for RawCodec {
    type Item = Encode;
    type Error = Status;

    fn encode(&mut self, request: Encode, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        request(buffer).map_err(|error| Status::internal(error.to_string()))
    }

    fn buffer_settings(&self) -> BufferSettings {
        small_buffers()
    }
}

impl Decoder for RawCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }

    fn buffer_settings(&self) -> BufferSettings {
        small_buffers()
    }
}
