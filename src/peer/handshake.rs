//! The header rules between peers, in both directions. Pure.
//!
//! We send `X-Server-From`, `X-Server-Version`, `X-Min-Cluster-Version`, `X-Etcd-Cluster-ID` and,
//! on stream dials, `X-Raft-To`. `X-PeerURLs` is omitted on purpose: a member that does not know us
//! yet would keep a connection to it for ever.
//!
//! # Source
//! etcd 3.7.1 `server/etcdserver/api/rafthttp/http.go`, `util.go`, `stream.go`; same in 3.3 to 3.6.

use bytes::Bytes;
use hyper::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use hyper::{Method, StatusCode};

use super::link::StreamKind;
use super::version::{self, Version};
use crate::etcd::ids::{ClusterId, MemberId};
use crate::tls::http::HttpCall;

/// Limit on the response to a POST or a refused stream dial.
pub(super) const REFUSAL_BYTES_MAX: usize = 4 << 10;

pub const SERVER_FROM: HeaderName = HeaderName::from_static("x-server-from");
pub const SERVER_VERSION: HeaderName = HeaderName::from_static("x-server-version");
pub const MIN_CLUSTER_VERSION: HeaderName = HeaderName::from_static("x-min-cluster-version");
pub const CLUSTER_ID: HeaderName = HeaderName::from_static("x-etcd-cluster-id");
pub const RAFT_TO: HeaderName = HeaderName::from_static("x-raft-to");

/// Response bodies. Members match on these exact texts.
pub mod texts {
    /// 412: the version headers do not fit.
    pub const INCOMPATIBLE_VERSION: &str = "incompatible version";
    /// 412: another cluster.
    pub const CLUSTER_MISMATCH: &str = "cluster ID mismatch";
    /// 412: a stream dial for another member.
    pub const TO_MISMATCH: &str = "to field mismatch";
    /// 404: the dialling member is not known (yet).
    pub const SENDER_NOT_FOUND: &str = "error sender not found";
    /// 404: the path names no stream.
    pub const INVALID_PATH: &str = "invalid path";
    /// 404: the path names no member.
    pub const INVALID_FROM: &str = "invalid from";
    /// 400: the body broke off.
    pub const UNREADABLE_MESSAGE: &str = "error reading raft message";
    /// 400: the body is no raft message.
    pub const UNDECODABLE_MESSAGE: &str = "error unmarshalling raft message";
    /// 500: the message cannot be taken.
    pub const REFUSED_MESSAGE: &str = "error processing raft message";
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    pub cluster: ClusterId,
    pub us: MemberId,
}

/// The request that opens a stream from member `to`.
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

/// The request that delivers one encoded raft message.
pub(super) fn post(identity: Identity, version: Version, body: Bytes) -> HttpCall {
    let mut headers = request_headers(identity, version, None);
    put(&mut headers, CONTENT_TYPE, "application/protobuf");
    HttpCall {
        method: Method::POST,
        path: "/raft".into(),
        headers,
        body,
    }
}

/// The same from a process that is no member. With `X-Server-From` the receiver would remember it.
#[must_use]
pub fn post_as_outsider(cluster: ClusterId, version: Version, body: Bytes) -> HttpCall {
    let us = MemberId(0);
    let mut call = post(Identity { cluster, us }, version, body);
    call.headers.remove(SERVER_FROM);
    call
}

/// `to` is set for stream dials only.
#[must_use]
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

/// Headers of our answer to a stream dial or a POST.
#[must_use]
pub fn response_headers(identity: Identity, version: Version) -> HeaderMap {
    let mut headers = HeaderMap::new();
    put(&mut headers, SERVER_VERSION, &version.to_string());
    put(&mut headers, CLUSTER_ID, &identity.cluster.to_string());
    headers
}

/// Why a request of a member is answered with 412.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeaderRefusal {
    /// The version headers do not fit, or cannot be read.
    IncompatibleVersion,
    /// Another cluster, or none named.
    ClusterMismatch,
    /// A stream dial that means another member, or names none.
    ToMismatch,
}

impl HeaderRefusal {
    #[must_use]
    pub fn text(self) -> &'static str {
        match self {
            Self::IncompatibleVersion => texts::INCOMPATIBLE_VERSION,
            Self::ClusterMismatch => texts::CLUSTER_MISMATCH,
            Self::ToMismatch => texts::TO_MISMATCH,
        }
    }
}

/// Checks the headers that all raft requests carry. `version`: the release we claim to be.
pub fn check_request(
    headers: &HeaderMap,
    identity: Identity,
    version: Version,
) -> Result<(), HeaderRefusal> {
    let server = version_header(headers, &SERVER_VERSION)?;
    let min_cluster = version_header(headers, &MIN_CLUSTER_VERSION)?;
    let reaches_us = server.line() >= version::OLDEST_CLUSTER.line();
    let takes_us = min_cluster.line() <= version.line();
    if !(reaches_us && takes_us) {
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

#[must_use]
pub fn sender(headers: &HeaderMap) -> Option<MemberId> {
    text(headers, &SERVER_FROM).and_then(MemberId::parse_hex)
}

/// The peer URLs that a member sends of itself.
pub fn peer_urls(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    let urls = text(headers, &HeaderName::from_static("x-peerurls"));
    urls.into_iter().flat_map(|urls| urls.split(','))
}

#[must_use]
pub fn cluster(headers: &HeaderMap) -> Option<ClusterId> {
    text(headers, &CLUSTER_ID).and_then(ClusterId::parse_hex)
}

/// A member's answer to our stream dial.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DialAnswer {
    /// 200: the body is the stream.
    Streaming,
    /// 404: that member has not applied our addition yet. Ordinary while joining.
    NotKnownYet,
    /// 410 from a member of our cluster: we were removed, for good.
    Removed,
    /// 412, or 410 from a stranger: another cluster answers at this URL.
    ClusterMismatch {
        /// None if the answer does not name it.
        theirs: Option<ClusterId>,
    },
    /// 412: another member answers at this URL.
    ToMismatch,
    /// 412: it refuses our version.
    IncompatibleVersion,
    /// Anything else: not etcd, a bug of ours, or a proxy.
    Unexpected(StatusCode),
}

/// `body` matters only if the status is not 200.
#[must_use]
pub fn read_dial_answer(
    status: StatusCode,
    headers: &HeaderMap,
    body: &[u8],
    identity: Identity,
) -> DialAnswer {
    let theirs = cluster(headers);
    let says = |wanted: &str| body.trim_ascii() == wanted.as_bytes();
    match status {
        StatusCode::OK => DialAnswer::Streaming,
        StatusCode::GONE if theirs == Some(identity.cluster) => DialAnswer::Removed,
        StatusCode::GONE if theirs.is_some() => DialAnswer::ClusterMismatch { theirs },
        StatusCode::NOT_FOUND if says(texts::SENDER_NOT_FOUND) => DialAnswer::NotKnownYet,
        StatusCode::PRECONDITION_FAILED if says(texts::CLUSTER_MISMATCH) => {
            DialAnswer::ClusterMismatch { theirs }
        }
        StatusCode::PRECONDITION_FAILED if says(texts::TO_MISMATCH) => DialAnswer::ToMismatch,
        StatusCode::PRECONDITION_FAILED if says(texts::INCOMPATIBLE_VERSION) => {
            DialAnswer::IncompatibleVersion
        }
        other => DialAnswer::Unexpected(other),
    }
}

fn version_header(headers: &HeaderMap, name: &HeaderName) -> Result<Version, HeaderRefusal> {
    if !headers.contains_key(name) {
        return Ok(version::ABSENT);
    }
    text(headers, name)
        .and_then(Version::parse)
        .ok_or(HeaderRefusal::IncompatibleVersion)
}

fn text<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Option<&'a str> {
    headers.get(name).and_then(|value| value.to_str().ok())
}

/// Values are ids, versions and constants, so they are always valid.
fn put(headers: &mut HeaderMap, name: HeaderName, value: &str) {
    if let Ok(value) = HeaderValue::from_str(value) {
        headers.insert(name, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDENTITY: Identity = Identity {
        cluster: ClusterId(0x1db5_8371_7a90_2f9c),
        us: MemberId(0x0535_bc51_9408_92e3),
    };
    const OURS: Version = Version::new(3, 5, 1);

    fn dial() -> HeaderMap {
        let from_member = Identity {
            us: MemberId(7),
            ..IDENTITY
        };
        request_headers(from_member, Version::new(3, 4, 23), Some(IDENTITY.us))
    }

    #[test]
    fn our_requests_carry_the_five_headers_and_no_urls() {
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
    fn a_members_dial_passes() {
        assert_eq!(check_request(&dial(), IDENTITY, OURS), Ok(()));
        assert_eq!(check_to(&dial(), IDENTITY), Ok(()));
        assert_eq!(sender(&dial()), Some(MemberId(7)));
    }

    #[test]
    fn each_wrong_header_has_its_refusal() {
        let cases = [
            (SERVER_VERSION, None, HeaderRefusal::IncompatibleVersion),
            (
                SERVER_VERSION,
                Some("2.3.8"),
                HeaderRefusal::IncompatibleVersion,
            ),
            (
                SERVER_VERSION,
                Some("3.4"),
                HeaderRefusal::IncompatibleVersion,
            ),
            (
                MIN_CLUSTER_VERSION,
                Some("3.6.0"),
                HeaderRefusal::IncompatibleVersion,
            ),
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
    fn answers_to_our_dials_are_told_apart() {
        let ours = response_headers(IDENTITY, OURS);
        let mut strange = HeaderMap::new();
        strange.insert(CLUSTER_ID, HeaderValue::from_static("2"));
        let stranger = DialAnswer::ClusterMismatch {
            theirs: Some(ClusterId(2)),
        };
        let cases = [
            (200, &ours, "", DialAnswer::Streaming),
            (
                404,
                &ours,
                "error sender not found\n",
                DialAnswer::NotKnownYet,
            ),
            (
                404,
                &ours,
                "404 page not found\n",
                DialAnswer::Unexpected(StatusCode::NOT_FOUND),
            ),
            (410, &ours, "removed member\n", DialAnswer::Removed),
            (410, &strange, "removed member\n", stranger),
            (
                410,
                &HeaderMap::new(),
                "",
                DialAnswer::Unexpected(StatusCode::GONE),
            ),
            (412, &strange, "cluster ID mismatch\n", stranger),
            (412, &ours, "to field mismatch\n", DialAnswer::ToMismatch),
            (
                412,
                &ours,
                "incompatible version\n",
                DialAnswer::IncompatibleVersion,
            ),
            (
                405,
                &ours,
                "",
                DialAnswer::Unexpected(StatusCode::METHOD_NOT_ALLOWED),
            ),
        ];
        for (status, headers, body, wanted) in cases {
            let status = StatusCode::from_u16(status).unwrap();
            let got = read_dial_answer(status, headers, body.as_bytes(), IDENTITY);
            assert_eq!(got, wanted, "{status} {body}");
        }
    }
}
