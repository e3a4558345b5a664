//! Tests whether members can reach the learner's peer URL before the learner is added. Used by the
//! preflight checks of `attach`. IO.
//!
//! ```text
//! probe   POST /raft, with the URL in X-PeerURLs --> member
//! member  POST /raft, with its raft response     --> that URL
//! ```
//!
//! A member responds to an unknown sender at the URL in the request's `X-PeerURLs` header. The
//! probe sends a pre-vote for term 1: a pre-vote is the only raft message that never changes the
//! receiver's state, and one for a past term is always rejected.
//!
//! A member remembers the URL until it restarts, so a given URL always uses the same sender id.
//!
//! # Source
//! etcd 3.4 to 3.7 `rafthttp/http.go` addRemoteFromRequest, `rafthttp/transport.go` AddRemote; raft
//! `raft.go` Step, for a message with a lower term.

use std::time::Duration;

use etcd_syncer_base::etcd::ids::{ClusterId, MemberId};
use etcd_syncer_base::etcd::pb::raftpb::Message;
use hyper::StatusCode;
use hyper::header::{HeaderName, HeaderValue};
use prost::Message as _;
use xxhash_rust::xxh3::xxh3_64;

use super::handshake::{self, Identity};
use super::member_queries::FetchError;
use super::message_kind::MessageKind;
use super::version::Version;
use crate::tls::Tls;
use crate::tls::http_client::{HttpCall, HttpError, Reply};

const PEER_URLS: HeaderName = HeaderName::from_static("x-peerurls");
/// Any cluster that has elected a leader has a higher term.
const FIRST_TERM: u64 = 1;

/// Makes the members of a cluster connect to a given URL.
#[derive(Debug)]
pub struct ReachabilityProbe<'a> {
    pub tls: Option<&'a Tls>,
    pub cluster: ClusterId,
    /// The learner's peer URL. Members can parse it only if it has a port and no path.
    pub url: &'a str,
    /// Timeout of each request.
    pub limit: Duration,
}

impl ReachabilityProbe<'_> {
    /// A synthetic member id, derived from the cluster id and the URL.
    fn sender(&self) -> Identity {
        let text = format!("{}{}", self.cluster, self.url);
        Identity { cluster: self.cluster, us: MemberId(xxh3_64(text.as_bytes()).max(1)) }
    }

    /// Asks `member` to connect back. Success means only that it accepted the request, not that it
    /// can reach the URL.
    pub async fn request_callback(
        &self,
        member: MemberId,
        member_url: &str,
        version: Version,
    ) -> Result<(), FetchError> {
        let caller = self.sender();
        let pre_vote = Message {
            r#type: MessageKind::PreVote.number(),
            to: member.0,
            from: caller.us.0,
            term: FIRST_TERM,
            ..Message::default()
        };
        let mut call = handshake::post(caller, version, pre_vote.encode_to_vec().into());
        let url =
            HeaderValue::from_str(self.url).map_err(|error| HttpError::Header(error.into()))?;
        call.headers.insert(PEER_URLS, url);
        let reply = self.send(member_url, call).await?;
        if reply.status != StatusCode::NO_CONTENT {
            let text = String::from_utf8_lossy(&reply.body).trim().to_owned();
            let status = reply.status;
            return Err(FetchError::Status { status, text });
        }
        Ok(())
    }

    /// Connects to the URL from this host.
    pub async fn connect_to_self(&self, sender_id: MemberId) -> Result<(), FetchError> {
        let caller = Identity { us: sender_id, ..self.sender() };
        let mut call = HttpCall::get("/version");
        call.headers = handshake::request_headers(caller, Version::new(3, 4, 0), None);
        self.send(self.url, call).await.map(drop)
    }

    /// Whether an etcd-syncer instance is listening at the URL and waiting to be added.
    pub async fn is_waiting(&self) -> bool {
        let reply = self.send(self.url, HttpCall::get("/members")).await;
        let is_ours = |reply: Reply| {
            reply.status == StatusCode::SERVICE_UNAVAILABLE
                && reply.body.trim_ascii() == MEMBERS_UNKNOWN.as_bytes()
        };
        reply.is_ok_and(is_ours)
    }

    async fn send(&self, url: &str, call: HttpCall) -> Result<Reply, FetchError> {
        Ok(call.send(self.tls, url, self.limit, handshake::REFUSAL_BYTES_MAX).await?)
    }
}

/// The body of the response to `GET /members` before joining. `is_waiting` matches on it.
pub(super) const MEMBERS_UNKNOWN: &str = "member list not known";
