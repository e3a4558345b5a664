//! Routes the requests on the learner's peer port. IO.
//!
//! | path | response |
//! | --- | --- |
//! | `GET /raft/stream/{msgapp,message}/{id}` | an endless body ([`super::stream`]) |
//! | `POST /raft` | 204 once the message is queued, dropped or, for a voter, acknowledged |
//! | `POST /raft/snapshot` | 204 once installed, otherwise aborted ([`super::snapshot_request`]) |
//! | `GET /raft/probing` | `{"OK":true,"Now":..}` |
//! | `GET /version` | the lowest version among the voters, from a cache |
//! | `GET /members` | an error that is not JSON |
//! | anything else | 404 |
//!
//! `/members/hashkv` and `/downgrade/enabled` return 404 on purpose. A hash response without a
//! header crashes the leader (rule H7), and a wrong hash raises a cluster-wide CORRUPT alarm (rule
//! H8). A wrong downgrade status keeps a new member from starting (rule H15). After a 404, etcd
//! only logs a warning or asks the next member.
//!
//! # Source
//! etcd 3.7.1 `server/etcdserver/api/etcdhttp/peer.go` newPeerHandler,
//! `server/etcdserver/api/rafthttp/transport.go` Handler and `http.go`.

use std::sync::Arc;
use std::time::SystemTime;

use axum::body::Body;
use bytes::Bytes;
use etcd_syncer_base::etcd::ids::MemberId;
use hyper::body::Incoming;
use hyper::header::HeaderMap;
use hyper::{Method, Request, Response};
use serde_json::json;

use super::body::{BodyBuffer, BodyError};
use super::response::{AbortConnection, PeerResponse, SafeStatus};
use super::snapshot_request;
use super::stream::ServedStream;
use crate::peer::codec;
use crate::peer::handshake::{self, Identity, texts};
use crate::peer::member_link::StreamKind;
use crate::peer::reachability::MEMBERS_UNKNOWN;
use crate::peer::state::{Sender, TransportState};
use crate::peer::stats::Channel;
use crate::peer::version::Version;

pub(in crate::peer) async fn route(
    shared: Arc<TransportState>,
    request: Request<Incoming>,
) -> Result<Response<Body>, AbortConnection> {
    if let Some(from) = handshake::sender(request.headers()) {
        shared.record_request(from);
    }
    if !*shared.is_active.borrow()
        && let Some(cluster) = handshake::cluster(request.headers())
    {
        handshake::peer_urls(request.headers())
            .for_each(|url| shared.record_pre_join_sender(cluster, url));
    }
    let response = match request.uri().path() {
        "/raft" | "/raft/snapshot" => post(&shared, request).await?,
        "/raft/probing" => probing(),
        "/version" => get_only(&request).unwrap_or_else(|| version(&shared)),
        "/members" => get_only(&request).unwrap_or_else(|| members(&shared)),
        "/raft/stream" => PeerResponse::text(SafeStatus::NOT_FOUND, texts::INVALID_PATH),
        path => match path.strip_prefix("/raft/stream/") {
            Some(rest) => get_only(&request).unwrap_or_else(|| stream(&shared, &request, rest)),
            None => PeerResponse::not_found(),
        },
    };
    Ok(response.into_response())
}

/// Handles a member's dial of one of its two streams.
fn stream(shared: &Arc<TransportState>, request: &Request<Incoming>, rest: &str) -> PeerResponse {
    let Some(Sender { identity, version }) = shared.joined().filter(|_| *shared.is_active.borrow())
    else {
        return PeerResponse::not_joined();
    };
    let headers = handshake::response_headers(identity, version);
    match accept_stream(shared, request.headers(), rest, identity, version) {
        Ok(stream) => PeerResponse::stream(stream).with(headers),
        Err(refused) => refused.with(headers),
    }
}

/// Runs the checks in the same order as etcd, but never responds with 410 for a removed member
/// (rule H1).
fn accept_stream(
    shared: &Arc<TransportState>,
    headers: &HeaderMap,
    rest: &str,
    identity: Identity,
    version: Version,
) -> Result<ServedStream, PeerResponse> {
    handshake::check_request(headers, identity, version).map_err(PeerResponse::refusal)?;
    let not_found = |text| PeerResponse::text(SafeStatus::NOT_FOUND, text);
    let (kind, from) = match rest.split_once('/') {
        Some(("msgapp", from)) => (StreamKind::MsgApp, from),
        Some(("message", from)) => (StreamKind::Message, from),
        Some(_) | None => return Err(not_found(texts::INVALID_PATH)),
    };
    let from = MemberId::parse_hex(from).ok_or_else(|| not_found(texts::INVALID_FROM))?;
    let link = shared.link(from).ok_or_else(|| not_found(texts::SENDER_NOT_FOUND))?;
    handshake::check_to(headers, identity).map_err(PeerResponse::refusal)?;
    shared.mark_contacted();
    if kind == StreamKind::MsgApp && *shared.is_voter.borrow() {
        let text = "a voter that never votes";
        return Err(PeerResponse::text(SafeStatus::UNAVAILABLE, text));
    }
    tracing::debug!(member = %from, kind = kind.name(), "serving a raft stream");
    Ok(ServedStream::new(Arc::clone(shared), &link, kind))
}

/// Handles both POST routes. An unknown sender is rejected before its body is read.
async fn post(
    shared: &TransportState,
    request: Request<Incoming>,
) -> Result<PeerResponse, AbortConnection> {
    let (head, body) = request.into_parts();
    if head.method != Method::POST {
        return Ok(PeerResponse::method_not_allowed("POST"));
    }
    let accepts = *shared.is_active.borrow() || shared.acks_for_learner();
    let Some(Sender { identity, version }) = shared.joined().filter(|_| accepts) else {
        return Ok(PeerResponse::not_joined());
    };
    let checked = handshake::check_request(&head.headers, identity, version);
    let link = handshake::sender(&head.headers).and_then(|from| shared.link(from));
    let response = match (checked, link, head.uri.path()) {
        (Err(refusal), ..) => PeerResponse::refusal(refusal),
        (Ok(()), None, _) => PeerResponse::text(SafeStatus::NOT_FOUND, texts::SENDER_NOT_FOUND),
        (Ok(()), Some(link), "/raft") => read_posted(shared, body, identity, link.id).await,
        (Ok(()), Some(link), _) => snapshot_request::handle(shared, body, identity, &link).await?,
    };
    Ok(response.with(handshake::response_headers(identity, version)))
}

/// Handles `POST /raft`, which a member uses while the learner has not dialled its streams.
async fn read_posted(
    shared: &TransportState,
    body: Incoming,
    identity: Identity,
    from: MemberId,
) -> PeerResponse {
    let mut buffer = BodyBuffer::new(&shared.body_memory);
    let limit_bytes = shared.config.frame_bytes_max;
    match buffer.read_to_end(body, limit_bytes).await {
        Ok(bytes) => handle_posted(shared, identity, from, bytes).await,
        Err(BodyError::TooLong) => {
            PeerResponse::text(SafeStatus::TOO_LARGE, "request body too large")
        }
        Err(BodyError::NoRoom) => {
            PeerResponse::text(SafeStatus::UNAVAILABLE, "too many request bodies")
        }
        Err(BodyError::Broken | BodyError::TimedOut) => {
            PeerResponse::text(SafeStatus::BAD_REQUEST, texts::UNREADABLE_MESSAGE)
        }
    }
}

async fn handle_posted(
    shared: &TransportState,
    identity: Identity,
    from: MemberId,
    bytes: Bytes,
) -> PeerResponse {
    shared.stats.bytes(Channel::Post).add(bytes.len());
    match codec::decode_message(bytes, shared.config.frame_bytes_max) {
        Ok(message) if message.to != identity.us.0 => {
            shared.handle_message(identity.us, from, message).await;
            PeerResponse::text(SafeStatus::REFUSED, texts::REFUSED_MESSAGE)
        }
        Ok(message) => {
            shared.mark_contacted();
            shared.handle_message(identity.us, from, message).await;
            PeerResponse::no_content()
        }
        Err(error) => {
            shared.report_unknown(from, &error).await;
            PeerResponse::text(SafeStatus::BAD_REQUEST, texts::UNDECODABLE_MESSAGE)
        }
    }
}

fn probing() -> PeerResponse {
    let now = humantime::format_rfc3339_nanos(SystemTime::now());
    PeerResponse::json(&json!({ "OK": true, "Now": now.to_string() }))
}

/// Responds immediately from a cache (rule H12). Up to etcd 3.5, the leader's version monitor waits
/// without a timeout, and a hung request also blocks the leader's shutdown.
fn version(shared: &TransportState) -> PeerResponse {
    let Some(versions) = *shared.versions.borrow() else {
        return PeerResponse::not_found();
    };
    let mut json = json!({
        "etcdserver": versions.server.to_string(),
        "etcdcluster": versions.cluster.to_string(),
    });
    if let Some(storage) = versions.storage {
        json["storage"] = storage.to_string().into();
    }
    PeerResponse::json(&json)
}

/// Never serves a list (rule H14). A bootstrapping member uses the first list that parses, and
/// exits if it is not in that list. The learner's list can be outdated, whereas an error makes the
/// member try the next URL (`cluster_util.go` getClusterFromRemotePeers).
fn members(shared: &TransportState) -> PeerResponse {
    let text = shared.joined().map_or(MEMBERS_UNKNOWN, |_| "ask a voting member");
    PeerResponse::text(SafeStatus::UNAVAILABLE, text)
}

fn get_only(request: &Request<Incoming>) -> Option<PeerResponse> {
    (request.method() != Method::GET).then(|| PeerResponse::method_not_allowed("GET"))
}
