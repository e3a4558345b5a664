//! The HTTP responses that the peer port's routes can send. Pure.
//!
//! Two statuses make a member believe that it was removed, and shut down: 410 on a stream dial
//! (rule H1) and 403 on a POST (rule H2). `SafeStatus` is a closed set without them, and every
//! response is built here. A proxy in front of the peer port must not send them either.
//!
//! # Source
//! etcd 3.7.1 `server/etcdserver/api/rafthttp/stream.go` dial, `util.go` checkPostResponse.

use axum::body::Body;
use hyper::header::{ALLOW, CONNECTION, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use hyper::{Response, StatusCode};

use super::stream::ServedStream;
use crate::peer::handshake::HeaderRefusal;

/// Closes the connection without a response.
#[derive(Debug, thiserror::Error)]
#[error("connection aborted")]
pub(crate) struct AbortConnection;

/// A status that cannot harm a member. For a POST, members treat anything but 204 as a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SafeStatus(StatusCode);

impl SafeStatus {
    const OK: Self = Self(StatusCode::OK);
    const NO_CONTENT: Self = Self(StatusCode::NO_CONTENT);
    const METHOD_NOT_ALLOWED: Self = Self(StatusCode::METHOD_NOT_ALLOWED);
    const PRECONDITION_FAILED: Self = Self(StatusCode::PRECONDITION_FAILED);
    pub(super) const BAD_REQUEST: Self = Self(StatusCode::BAD_REQUEST);
    pub(super) const NOT_FOUND: Self = Self(StatusCode::NOT_FOUND);
    pub(super) const TOO_LARGE: Self = Self(StatusCode::PAYLOAD_TOO_LARGE);
    pub(super) const REFUSED: Self = Self(StatusCode::INTERNAL_SERVER_ERROR);
    pub(super) const UNAVAILABLE: Self = Self(StatusCode::SERVICE_UNAVAILABLE);
}

pub(super) struct PeerResponse(Response<Body>);

impl PeerResponse {
    fn new(status: SafeStatus, body: Body) -> Self {
        let mut response = Response::new(body);
        *response.status_mut() = status.0;
        Self(response)
    }

    fn header(mut self, name: HeaderName, value: &'static str) -> Self {
        self.0.headers_mut().insert(name, HeaderValue::from_static(value));
        self
    }

    pub(super) fn text(status: SafeStatus, text: &str) -> Self {
        Self::new(status, format!("{text}\n").into())
            .header(CONTENT_TYPE, "text/plain; charset=utf-8")
    }

    pub(super) fn json(json: &serde_json::Value) -> Self {
        Self::new(SafeStatus::OK, format!("{json}\n").into())
            .header(CONTENT_TYPE, "application/json")
    }

    pub(super) fn no_content() -> Self {
        Self::new(SafeStatus::NO_CONTENT, Body::empty())
    }

    pub(super) fn not_found() -> Self {
        Self::text(SafeStatus::NOT_FOUND, "404 page not found")
    }

    pub(super) fn method_not_allowed(method: &'static str) -> Self {
        Self::text(SafeStatus::METHOD_NOT_ALLOWED, "Method Not Allowed").header(ALLOW, method)
    }

    pub(super) fn refusal(refusal: HeaderRefusal) -> Self {
        Self::text(SafeStatus::PRECONDITION_FAILED, refusal.text())
    }

    pub(super) fn not_joined() -> Self {
        Self::text(SafeStatus::UNAVAILABLE, "learner has not joined yet")
    }

    pub(super) fn stream(stream: ServedStream) -> Self {
        Self::new(SafeStatus::OK, Body::new(stream))
    }

    pub(super) fn with(mut self, headers: HeaderMap) -> Self {
        self.0.headers_mut().extend(headers);
        self
    }

    /// Sets `Connection: close`. Members keep idle connections indefinitely, and lose a message if
    /// the server closes one just as they reuse it.
    pub(super) fn into_response(self) -> Response<Body> {
        self.header(CONNECTION, "close").0
    }
}
