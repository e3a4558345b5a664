//! Sends messages by `POST /raft` to a member that has not dialled the learner's message stream.
//! The transport runs one such task per member. IO.
//!
//! This is needed only briefly, after joining or after a stream broke. Requests are sent one at a
//! time, each on a new connection. Undeliverable messages are dropped, which raft tolerates.

use std::sync::Arc;

use bytes::Bytes;
use hyper::StatusCode;
use tokio::sync::mpsc;

use super::handshake::{self, REFUSAL_BYTES_MAX};
use super::member_link::MemberLink;
use super::state::{Sender, TransportState};
use crate::error_chain::with_causes;

pub(super) async fn run(
    shared: Arc<TransportState>,
    link: Arc<MemberLink>,
    mut queue: mpsc::Receiver<Bytes>,
) {
    while let Some(message) = queue.recv().await {
        if !post(&shared, &link, message).await {
            shared.stats.send_failures.increment();
            link.next_url();
        }
    }
}

/// Returns whether the member accepted the message. Only 204 means success.
async fn post(shared: &TransportState, link: &MemberLink, message: Bytes) -> bool {
    let (Some(Sender { identity, version }), Some(url)) = (shared.joined(), link.url()) else {
        return false;
    };
    let tls = shared.config.tls.as_ref();
    let limit = shared.config.response_timeout;
    let call = handshake::post(identity, version, message);
    match call.send(tls, &url, limit, REFUSAL_BYTES_MAX).await {
        Ok(reply) if reply.status == StatusCode::NO_CONTENT => true,
        Ok(reply) => {
            tracing::debug!(
                member = %link.id,
                status = %reply.status,
                "a member rejected a message"
            );
            false
        }
        Err(error) => {
            tracing::debug!(
                member = %link.id,
                error = &*with_causes(&error),
                "cannot POST a message"
            );
            false
        }
    }
}
