//! Builds and validates the HTTP headers of peer requests and responses, and classifies responses
//! to stream dials. Used by the transport's clients and its server. Pure.
//!
//! Requests carry `X-Server-From`, `X-Server-Version`, `X-Min-Cluster-Version`, `X-Etcd-Cluster-ID`
//! and, on stream dials, `X-Raft-To`. Ids are lower-case hexadecimal without leading zeros, and are
//! compared as strings. `X-PeerURLs` is omitted on purpose: a member that does not know the learner
//! yet would keep a permanent pipeline to those URLs.
//!
//! # Source
//! etcd 3.7.1 `server/etcdserver/api/rafthttp/http.go`, `util.go`, `stream.go`; same in 3.3 to 3.6.

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{ClusterId, MemberId};
use hyper::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use hyper::{Method, StatusCode};

use super::member_link::StreamKind;
use super::version::{self, Version};
use crate::tls::http_client::HttpCall;

/// Size limit on the response to a POST or to a refused stream dial.
pub(super) const REFUSAL_BYTES_MAX: usize = 4 << 10;

pub const SERVER_FROM: HeaderName = HeaderName::from_static("x-server-from");
pub const SERVER_VERSION: HeaderName = HeaderName::from_static("x-server-version");
pub const MIN_CLUSTER_VERSION: HeaderName = HeaderName::from_static("x-min-cluster-version");
pub const CLUSTER_ID: HeaderName = HeaderName::from_static("x-etcd-cluster-id");
pub const RAFT_TO: HeaderName = HeaderName::from_static("x-raft-to");

/// Error response bodies. Members match on these exact strings.
pub mod texts {
    /// 412: the version headers are incompatible.
    pub const INCOMPATIBLE_VERSION: &str = "incompatible version";
    /// 412: the request is from a different cluster.
    pub const CLUSTER_MISMATCH: &str = "cluster ID mismatch";
    /// 412: the stream dial is addressed to a different member.
    pub const TO_MISMATCH: &str = "to field mismatch";
    /// 404: the sender is not a known member, or not yet.
    pub const SENDER_NOT_FOUND: &str = "error sender not found";
    /// 404: the path has no valid stream type.
    pub const INVALID_PATH: &str = "invalid path";
    /// 404: the path has no valid member id.
    pub const INVALID_FROM: &str = "invalid from";
    /// 400: the body is truncated.
    pub const UNREADABLE_MESSAGE: &str = "error reading raft message";
    /// 400: the body is not a raft message.
    pub const UNDECODABLE_MESSAGE: &str = "error unmarshalling raft message";
    /// 500: the message was refused.
    pub const REFUSED_MESSAGE: &str = "error processing raft message";
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    pub cluster: ClusterId,
    pub us: MemberId,
}

/// Builds the request that opens a stream from member `to`. The id in the path is the reader's own.
pub(super) fn dial(
    identity: Identity,
    version: Version,
    kind: StreamKind,
    to: MemberId,
) -> HttpCall {
    HttpCall {
        headers: request_headers(identity, version, Some(to)),
        ..HttpCall::get(format!("/raft/stream/{}/{}", kind.name(), identity.us))
    }
}

/// Builds the request that delivers one encoded raft message.
pub(super) fn post(identity: Identity, version: Version, body: Bytes) -> HttpCall {
    let mut headers = request_headers(identity, version, None);
    put(&mut headers, CONTENT_TYPE, "application/protobuf");
    HttpCall { method: Method::POST, path: "/raft".into(), headers, body }
}

/// Builds `POST /raft` for a sender that is not a member. Omits `X-Server-From`, which would make
/// the receiver remember the sender.
pub fn post_as_outsider(cluster: ClusterId, version: Version, body: Bytes) -> HttpCall {
    let us = MemberId(0);
    let mut call = post(Identity { cluster, us }, version, body);
    call.headers.remove(SERVER_FROM);
    call
}

/// `to` is set for stream dials only.
pub fn request_headers(identity: Identity, version: Version, to: Option<MemberId>) -> HeaderMap {
    let mut headers = response_headers(identity, version);
    let oldest = version::OLDEST_CLUSTER.to_string();
    put(&mut headers, SERVER_FROM, &identity.us.to_string());
    put(&mut headers, MIN_CLUSTER_VERSION, &oldest);
    if let Some(to) = to {
        put(&mut headers, RAFT_TO, &to.to_string());
    }
    headers
}

/// The headers of a response to a stream dial or a POST. A member drops a stream that has no
/// `X-Server-Version`, and panics if the value is not a semantic version (rule H3;
/// `rafthttp/util.go` serverVersion).
pub fn response_headers(identity: Identity, version: Version) -> HeaderMap {
    let mut headers = HeaderMap::new();
    put(&mut headers, SERVER_VERSION, &version.to_string());
    put(&mut headers, CLUSTER_ID, &identity.cluster.to_string());
    headers
}

/// Why a member's request is rejected with 412.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeaderRefusal {
    /// The version headers are incompatible or malformed.
    IncompatibleVersion,
    /// The cluster id is different or missing.
    ClusterMismatch,
    /// `X-Raft-To` of a stream dial is different or missing.
    ToMismatch,
}

impl HeaderRefusal {
    pub fn text(self) -> &'static str {
        match self {
            Self::IncompatibleVersion => texts::INCOMPATIBLE_VERSION,
            Self::ClusterMismatch => texts::CLUSTER_MISMATCH,
            Self::ToMismatch => texts::TO_MISMATCH,
        }
    }
}

/// Checks the headers common to all raft requests. `version` is the etcd version that the learner
/// advertises.
pub fn check_request(
    headers: &HeaderMap,
    identity: Identity,
    version: Version,
) -> Result<(), HeaderRefusal> {
    let server = version_header(headers, &SERVER_VERSION)?;
    let min_cluster = version_header(headers, &MIN_CLUSTER_VERSION)?;
    let is_sender_supported = server.major_minor() >= version::OLDEST_CLUSTER.major_minor();
    let is_learner_supported = min_cluster.major_minor() <= version.major_minor();
    if !(is_sender_supported && is_learner_supported) {
        return Err(HeaderRefusal::IncompatibleVersion);
    }
    if text(headers, &CLUSTER_ID) != Some(identity.cluster.to_string().as_str()) {
        return Err(HeaderRefusal::ClusterMismatch);
    }
    Ok(())
}

pub fn check_to(headers: &HeaderMap, identity: Identity) -> Result<(), HeaderRefusal> {
    if text(headers, &RAFT_TO) == Some(identity.us.to_string().as_str()) {
        Ok(())
    } else {
        Err(HeaderRefusal::ToMismatch)
    }
}

pub fn sender(headers: &HeaderMap) -> Option<MemberId> {
    text(headers, &SERVER_FROM).and_then(MemberId::parse_hex)
}

/// The sender's own peer URLs, from `X-PeerURLs`.
pub fn peer_urls(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    let urls = text(headers, &HeaderName::from_static("x-peerurls"));
    urls.into_iter().flat_map(|urls| urls.split(','))
}

pub fn cluster(headers: &HeaderMap) -> Option<ClusterId> {
    text(headers, &CLUSTER_ID).and_then(ClusterId::parse_hex)
}

/// A member's response to a stream dial.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DialResponse {
    /// 200: the body is the stream.
    Streaming,
    /// 404: the member has not applied the learner's addition yet. Normal while joining.
    NotKnownYet,
    /// 410 from a member of the primary: the learner was removed. This is the only reliable signal,
    /// because the conf change that removes a member does not always reach it.
    Removed,
    /// 412, or 410 with a different cluster id: another cluster responds at this URL.
    ClusterMismatch {
        /// `None` if the response has no cluster id.
        theirs: Option<ClusterId>,
    },
    /// 412: a different member responds at this URL.
    ToMismatch,
    /// 412: the member rejects the advertised version.
    IncompatibleVersion,
    /// Anything else: a server other than etcd, a proxy, or a bug in etcd-syncer.
    Unexpected(StatusCode),
}

/// Classifies the response to a stream dial. `body` is ignored for status 200.
pub fn classify_dial_response(
    status: StatusCode,
    headers: &HeaderMap,
    body: &[u8],
    identity: Identity,
) -> DialResponse {
    let theirs = cluster(headers);
    let body_is = |wanted: &str| body.trim_ascii() == wanted.as_bytes();
    match status {
        StatusCode::OK => DialResponse::Streaming,
        StatusCode::GONE if theirs == Some(identity.cluster) => DialResponse::Removed,
        StatusCode::GONE if theirs.is_some() => DialResponse::ClusterMismatch { theirs },
        StatusCode::NOT_FOUND if body_is(texts::SENDER_NOT_FOUND) => DialResponse::NotKnownYet,
        StatusCode::PRECONDITION_FAILED if body_is(texts::CLUSTER_MISMATCH) => {
            DialResponse::ClusterMismatch { theirs }
        }
        StatusCode::PRECONDITION_FAILED if body_is(texts::TO_MISMATCH) => DialResponse::ToMismatch,
        StatusCode::PRECONDITION_FAILED if body_is(texts::INCOMPATIBLE_VERSION) => {
            DialResponse::IncompatibleVersion
        }
        other => DialResponse::Unexpected(other),
    }
}

fn version_header(headers: &HeaderMap, name: &HeaderName) -> Result<Version, HeaderRefusal> {
    if !headers.contains_key(name) {
        return Ok(version::ABSENT);
    }
    text(headers, name).and_then(Version::parse).ok_or(HeaderRefusal::IncompatibleVersion)
}

fn text<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Option<&'a str> {
    headers.get(name).and_then(|value| value.to_str().ok())
}

/// Values are ids, versions and constants, which are always valid header values.
fn put(headers: &mut HeaderMap, name: HeaderName, value: &str) {
    if let Ok(value) = HeaderValue::from_str(value) {
        headers.insert(name, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDENTITY: Identity =
        Identity { cluster: ClusterId(0x1db5_8371_7a90_2f9c), us: MemberId(0x0535_bc51_9408_92e3) };
    const OURS: Version = Version::new(3, 5, 1);

    fn dial() -> HeaderMap {
        let from_member = Identity { us: MemberId(7), ..IDENTITY };
        request_headers(from_member, Version::new(3, 4, 23), Some(IDENTITY.us))
    }

    #[test]
    fn requests_carry_five_headers_and_no_peer_urls() {
        let headers = request_headers(IDENTITY, OURS, Some(MemberId(0xa)));
        let mut shown: Vec<_> = headers
            .iter()
            .map(|(name, value)| format!("{name}: {}", value.to_str().unwrap()))
            .collect();
        shown.sort();
        assert_eq!(
            shown,
            [
                "x-etcd-cluster-id: 1db583717a902f9c",
                "x-min-cluster-version: 3.0.0",
                "x-raft-to: a",
                "x-server-from: 535bc51940892e3",
                "x-server-version: 3.5.1",
            ]
        );
        assert!(!request_headers(IDENTITY, OURS, None).contains_key(RAFT_TO));
    }

    #[test]
    fn valid_dial_from_a_member_is_accepted() {
        assert_eq!(check_request(&dial(), IDENTITY, OURS), Ok(()));
        assert_eq!(check_to(&dial(), IDENTITY), Ok(()));
        assert_eq!(sender(&dial()), Some(MemberId(7)));
    }

    #[test]
    fn each_invalid_header_gets_the_matching_error() {
        let cases = [
            (SERVER_VERSION, None, HeaderRefusal::IncompatibleVersion),
            (SERVER_VERSION, Some("2.3.8"), HeaderRefusal::IncompatibleVersion),
            (SERVER_VERSION, Some("3.4"), HeaderRefusal::IncompatibleVersion),
            (MIN_CLUSTER_VERSION, Some("3.6.0"), HeaderRefusal::IncompatibleVersion),
            (CLUSTER_ID, None, HeaderRefusal::ClusterMismatch),
            (CLUSTER_ID, Some("1"), HeaderRefusal::ClusterMismatch),
            (RAFT_TO, None, HeaderRefusal::ToMismatch),
            (RAFT_TO, Some("535bc51940892e4"), HeaderRefusal::ToMismatch),
        ];
        for (name, value, wanted) in cases {
            let mut headers = dial();
            headers.remove(&name);
            if let Some(value) = value {
                headers.insert(name.clone(), HeaderValue::from_static(value));
            }
            let got =
                check_request(&headers, IDENTITY, OURS).and_then(|()| check_to(&headers, IDENTITY));
            assert_eq!(got, Err(wanted), "{name}: {value:?}");
        }
    }

    #[test]
    fn dial_responses_are_classified() {
        let ours = response_headers(IDENTITY, OURS);
        let mut strange = HeaderMap::new();
        strange.insert(CLUSTER_ID, HeaderValue::from_static("2"));
        let stranger = DialResponse::ClusterMismatch { theirs: Some(ClusterId(2)) };
        let cases = [
            (200, &ours, "", DialResponse::Streaming),
            (404, &ours, "error sender not found\n", DialResponse::NotKnownYet),
            (404, &ours, "404 page not found\n", DialResponse::Unexpected(StatusCode::NOT_FOUND)),
            (410, &ours, "removed member\n", DialResponse::Removed),
            (410, &strange, "removed member\n", stranger),
            (410, &HeaderMap::new(), "", DialResponse::Unexpected(StatusCode::GONE)),
            (412, &strange, "cluster ID mismatch\n", stranger),
            (412, &ours, "to field mismatch\n", DialResponse::ToMismatch),
            (412, &ours, "incompatible version\n", DialResponse::IncompatibleVersion),
            (405, &ours, "", DialResponse::Unexpected(StatusCode::METHOD_NOT_ALLOWED)),
        ];
        for (status, headers, body, wanted) in cases {
            let status = StatusCode::from_u16(status).unwrap();
            let got = classify_dial_response(status, headers, body.as_bytes(), IDENTITY);
            assert_eq!(got, wanted, "{status} {body}");
        }
    }
}
