//! The routes of the peer port. IO.
//!
//! | path | answer |
//! | --- | --- |
//! | `GET /raft/stream/{msgapp,message}/{id}` | an endless body ([`super::stream`]) |
//! | `POST /raft` | 204 once the message is queued, dropped or, for a voter, acknowledged |
//! | `POST /raft/snapshot` | 204 once it is installed, else cut ([`super::snapshot`]) |
//! | `GET /raft/probing` | `{"OK":true,"Now":..}` |
//! | `GET /version` | the smallest version of the voters, from memory |
//! | `GET /members` | an error that is no JSON |
//! | all else | 404 |
//!
//! `/members/hashkv` and `/downgrade/enabled` are 404 on purpose: a wrong guess there ends a
//! leader's process, raises an alarm on the whole cluster, or keeps a member from starting.
//!
//! # Source
//! etcd 3.7.1 `server/etcdserver/api/etcdhttp/peer.go` newPeerHandler,
//! `server/etcdserver/api/rafthttp/transport.go` Handler and `http.go`.

use std::sync::Arc;
use std::time::SystemTime;

use axum::body::Body;
use bytes::Bytes;
use hyper::body::Incoming;
use hyper::header::HeaderMap;
use hyper::{Method, Request, Response};
use serde_json::json;

use super::answer::{HangUp, PeerAnswer, SafeStatus};
use super::body::{BodyBuffer, BodyError};
use super::snapshot;
use super::stream::ServedStream;
use crate::etcd::ids::MemberId;
use crate::peer::codec;
use crate::peer::handshake::{self, Identity, texts};
use crate::peer::knock::MEMBERS_UNKNOWN;
use crate::peer::link::StreamKind;
use crate::peer::shared::Shared;
use crate::peer::stats::Channel;
use crate::peer::version::Version;

pub(in crate::peer) async fn answer(
    shared: Arc<Shared>,
    request: Request<Incoming>,
) -> Result<Response<Body>, HangUp> {
    if let Some(from) = handshake::sender(request.headers()) {
        shared.note_visitor(from);
    }
    if let (false, Some(cluster)) = (
        *shared.is_active.borrow(),
        handshake::cluster(request.headers()),
    ) {
        handshake::peer_urls(request.headers()).for_each(|url| shared.note_caller(cluster, url));
    }
    let answer = match request.uri().path() {
        "/raft" | "/raft/snapshot" => Box::pin(post(&shared, request)).await?,
        "/raft/probing" => probing(),
        "/version" => get_only(&request).unwrap_or_else(|| version(&shared)),
        "/members" => get_only(&request).unwrap_or_else(|| members(&shared)),
        "/raft/stream" => PeerAnswer::text(SafeStatus::NOT_FOUND, texts::INVALID_PATH),
        path => match path.strip_prefix("/raft/stream/") {
            Some(rest) => get_only(&request).unwrap_or_else(|| stream(&shared, &request, rest)),
            None => PeerAnswer::not_found(),
        },
    };
    Ok(answer.into_response())
}

/// A member dials one of its two streams.
fn stream(shared: &Arc<Shared>, request: &Request<Incoming>, rest: &str) -> PeerAnswer {
    let Some((identity, version)) = shared.joined().filter(|_| *shared.is_active.borrow()) else {
        return PeerAnswer::not_joined();
    };
    let headers = handshake::response_headers(identity, version);
    match accept_stream(shared, request.headers(), rest, identity, version) {
        Ok(stream) => PeerAnswer::stream(stream).with(headers),
        Err(refused) => refused.with(headers),
    }
}

/// The checks in the order in which members make them. The removed-member answer, 410, is left
/// out (rule H1).
fn accept_stream(
    shared: &Arc<Shared>,
    headers: &HeaderMap,
    rest: &str,
    identity: Identity,
    version: Version,
) -> Result<ServedStream, PeerAnswer> {
    handshake::check_request(headers, identity, version).map_err(PeerAnswer::refusal)?;
    let not_found = |text| PeerAnswer::text(SafeStatus::NOT_FOUND, text);
    let (kind, from) = match rest.split_once('/') {
        Some(("msgapp", from)) => (StreamKind::MsgApp, from),
        Some(("message", from)) => (StreamKind::Message, from),
        Some(_) | None => return Err(not_found(texts::INVALID_PATH)),
    };
    let from = MemberId::parse_hex(from).ok_or_else(|| not_found(texts::INVALID_FROM))?;
    let link = shared
        .link(from)
        .ok_or_else(|| not_found(texts::SENDER_NOT_FOUND))?;
    handshake::check_to(headers, identity).map_err(PeerAnswer::refusal)?;
    shared.note_met();
    if kind == StreamKind::MsgApp && *shared.is_voter.borrow() {
        let text = "a voter that never votes";
        return Err(PeerAnswer::text(SafeStatus::UNAVAILABLE, text));
    }
    tracing::debug!(member = %from, kind = kind.name(), "serving a stream");
    Ok(ServedStream::new(Arc::clone(shared), &link, kind))
}

/// An unknown sender is refused before its body is read.
async fn post(shared: &Shared, request: Request<Incoming>) -> Result<PeerAnswer, HangUp> {
    let (head, body) = request.into_parts();
    if head.method != Method::POST {
        return Ok(PeerAnswer::only("POST"));
    }
    let accepts = *shared.is_active.borrow() || shared.acknowledges();
    let Some((identity, version)) = shared.joined().filter(|_| accepts) else {
        return Ok(PeerAnswer::not_joined());
    };
    let checked = handshake::check_request(&head.headers, identity, version);
    let link = handshake::sender(&head.headers).and_then(|from| shared.link(from));
    let answer = match (checked, link, head.uri.path()) {
        (Err(refusal), ..) => PeerAnswer::refusal(refusal),
        (Ok(()), None, _) => PeerAnswer::text(SafeStatus::NOT_FOUND, texts::SENDER_NOT_FOUND),
        (Ok(()), Some(link), "/raft") => read_posted(shared, body, identity, link.id).await,
        (Ok(()), Some(link), _) => snapshot::take(shared, body, identity, &link).await?,
    };
    Ok(answer.with(handshake::response_headers(identity, version)))
}

/// A member without a stream to us POSTs its messages.
async fn read_posted(
    shared: &Shared,
    body: Incoming,
    identity: Identity,
    from: MemberId,
) -> PeerAnswer {
    let mut buffer = BodyBuffer::new(&shared.body_memory);
    let limit_bytes = shared.config.frame_bytes_max;
    match buffer.read_to_end(body, limit_bytes).await {
        Ok(bytes) => take_posted(shared, identity, from, bytes).await,
        Err(BodyError::TooLong) => {
            PeerAnswer::text(SafeStatus::TOO_LARGE, "request body too large")
        }
        Err(BodyError::NoRoom) => {
            PeerAnswer::text(SafeStatus::UNAVAILABLE, "too many request bodies")
        }
        Err(BodyError::Broken | BodyError::TimedOut) => {
            PeerAnswer::text(SafeStatus::BAD_REQUEST, texts::UNREADABLE_MESSAGE)
        }
    }
}

async fn take_posted(
    shared: &Shared,
    identity: Identity,
    from: MemberId,
    bytes: Bytes,
) -> PeerAnswer {
    shared.stats.bytes(Channel::Post).add(bytes.len());
    match codec::decode_message(bytes, shared.config.frame_bytes_max) {
        Ok(message) if message.to != identity.us.0 => {
            shared.take_message(identity.us, from, message).await;
            PeerAnswer::text(SafeStatus::REFUSED, texts::REFUSED_MESSAGE)
        }
        Ok(message) => {
            shared.note_met();
            shared.take_message(identity.us, from, message).await;
            PeerAnswer::taken()
        }
        Err(error) => {
            shared.report_unknown(from, &error).await;
            PeerAnswer::text(SafeStatus::BAD_REQUEST, texts::UNDECODABLE_MESSAGE)
        }
    }
}

fn probing() -> PeerAnswer {
    let now = humantime::format_rfc3339_nanos(SystemTime::now());
    PeerAnswer::json(&json!({ "OK": true, "Now": now.to_string() }))
}

/// Answered from memory at once: up to 3.5 a leader waits for the answer without any limit.
fn version(shared: &Shared) -> PeerAnswer {
    let Some(versions) = *shared.versions.borrow() else {
        return PeerAnswer::not_found();
    };
    let mut json = json!({
        "etcdserver": versions.server.to_string(),
        "etcdcluster": versions.cluster.to_string(),
    });
    if let Some(storage) = versions.storage {
        json["storage"] = storage.to_string().into();
    }
    PeerAnswer::json(&json)
}

/// A new member believes the first list that it gets, and exits if it is not in it. Ours is always
/// a moment old; after an error it asks the next member.
fn members(shared: &Shared) -> PeerAnswer {
    let text = shared
        .joined()
        .map_or(MEMBERS_UNKNOWN, |_| "ask a voting member");
    PeerAnswer::text(SafeStatus::UNAVAILABLE, text)
}

fn get_only(request: &Request<Incoming>) -> Option<PeerAnswer> {
    (request.method() != Method::GET).then(|| PeerAnswer::only("GET"))
}
