//! Reads the raft message that precedes the database in a snapshot request, for the snapshot
//! handler. IO.
//!
//! ```text
//! u64 length, big-endian | that many bytes of raftpb.Message | the database, to the end
//! ```
//!
//! The database has neither a length nor a checksum; truncation shows only as a missing final
//! chunk.
//!
//! # Source
//! etcd 3.7.1 `server/etcdserver/api/rafthttp/snapshot_sender.go` createSnapBody.

use bytes::{Buf, Bytes, BytesMut};
use etcd_syncer_base::etcd::ids::{MemberId, RaftIndex, Term};
use etcd_syncer_base::etcd::pb::raftpb::Message;
use hyper::body::Incoming;
use tokio::time::timeout;

use super::body::{BODY_TIMEOUT, BodyBuffer};
use crate::peer::codec;
use crate::peer::handshake::{Identity, texts};
use crate::peer::message_kind::MessageKind;
use crate::peer::snapshot::SnapshotOffer;
use crate::peer::state::TransportState;
use crate::peer::stats::Channel;

/// The same limit as in etcd 3.6.14 and 3.7.1.
const ENVELOPE_BYTES_MAX: usize = 64 << 20;

#[derive(Debug)]
pub(super) struct Envelope {
    pub(super) offer: SnapshotOffer,
    /// Contains the snapshot's metadata. Its data, the membership as v2 store JSON, is dropped.
    pub(super) message: Message,
    /// The first bytes of the database, which arrived with the envelope.
    pub(super) rest: BytesMut,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum EnvelopeError {
    #[error("the snapshot header was truncated or arrived too slowly")]
    Unreadable,
    #[error("the snapshot header is not a snapshot message from that member to this learner")]
    NoSnapshot,
    #[error(transparent)]
    Codec(codec::CodecError),
}

impl EnvelopeError {
    /// The response body.
    pub(super) fn text(&self) -> &'static str {
        match self {
            Self::Unreadable => texts::UNREADABLE_MESSAGE,
            Self::NoSnapshot | Self::Codec(_) => texts::UNDECODABLE_MESSAGE,
        }
    }
}

pub(super) async fn read(
    shared: &TransportState,
    body: &mut Incoming,
    identity: Identity,
    from: MemberId,
) -> Result<Envelope, EnvelopeError> {
    let mut buffer = BodyBuffer::new(&shared.body_memory);
    let read = async {
        let length = usize::try_from(buffer.read(body, 8).await?.get_u64()).ok();
        let length = length.filter(|length| *length <= ENVELOPE_BYTES_MAX)?;
        buffer.read(body, length).await
    };
    let Ok(Some(bytes)) = timeout(BODY_TIMEOUT, read).await else {
        return Err(EnvelopeError::Unreadable);
    };
    shared.stats.bytes(Channel::Snapshot).add(bytes.len());
    let message = codec::decode_message(bytes, ENVELOPE_BYTES_MAX).map_err(EnvelopeError::Codec)?;
    open(message, buffer.bytes, identity, from).ok_or(EnvelopeError::NoSnapshot)
}

/// Returns `None` unless the message is a valid `MsgSnap` from that member to the learner.
fn open(
    mut message: Message,
    rest: BytesMut,
    identity: Identity,
    from: MemberId,
) -> Option<Envelope> {
    let is_snapshot = message.r#type == MessageKind::Snap.number();
    let is_ours = message.to == identity.us.0 && message.from == from.0;
    let snapshot = message.snapshot.as_mut()?;
    snapshot.data = Bytes::new();
    let metadata = snapshot.metadata.as_ref()?;
    let offer = SnapshotOffer {
        from,
        term: Term(message.term),
        index: RaftIndex(metadata.index),
        snapshot_term: Term(metadata.term),
    };
    let terms_fit = offer.snapshot_term > Term(0) && offer.snapshot_term <= offer.term;
    let is_valid = is_snapshot && is_ours && terms_fit && offer.index > RaftIndex(0);
    is_valid.then_some(Envelope { offer, message, rest })
}
