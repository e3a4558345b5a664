//! Tests whether members can reach our URL before we are added. IO.
//!
//! ```text
//! we      POST /raft, with our URL --> member
//! member  POST /raft, its answer   --> our URL
//! ```
//!
//! A member answers an unknown sender at the URL in the request. We send a pre-vote for term 1: it
//! is the only raft message that never changes its receiver's state, and for a past term the answer
//! is always no.
//!
//! A member remembers the URL until it restarts, so each URL always uses the same sender id.
//!
//! # Source
//! etcd 3.4 to 3.7 `rafthttp/http.go` addRemoteFromRequest, `rafthttp/transport.go` AddRemote;
//! raft `raft.go` Step, for a message with a lower term.

use std::time::Duration;

use hyper::StatusCode;
use hyper::header::{HeaderName, HeaderValue};
use prost::Message as _;
use xxhash_rust::xxh3::xxh3_64;

use super::handshake::{self, Identity};
use super::kind::MessageKind;
use super::members::FetchError;
use super::version::Version;
use crate::etcd::ids::{ClusterId, MemberId};
use crate::etcd::pb::raftpb::Message;
use crate::tls::Tls;
use crate::tls::http::{HttpCall, HttpError, Reply};

const PEER_URLS: HeaderName = HeaderName::from_static("x-peerurls");
/// Every cluster that has ever had a leader is beyond it.
const FIRST_TERM: u64 = 1;

/// Asks the members of one cluster to connect to one URL.
#[derive(Debug)]
pub struct Knock<'a> {
    pub tls: Option<&'a Tls>,
    pub cluster: ClusterId,
    /// Ours. It must have a port and no path, or members cannot read it.
    pub url: &'a str,
    /// Timeout of each request.
    pub limit: Duration,
}

impl Knock<'_> {
    /// A made-up id that depends only on the cluster and the URL.
    fn caller(&self) -> Identity {
        let text = format!("{}{}", self.cluster, self.url);
        Identity {
            cluster: self.cluster,
            us: MemberId(xxh3_64(text.as_bytes()).max(1)),
        }
    }

    /// Success means only that the member accepted the request, not that it reaches us.
    pub async fn ask(
        &self,
        member: MemberId,
        at: &str,
        release: Version,
    ) -> Result<(), FetchError> {
        let caller = self.caller();
        let question = Message {
            r#type: MessageKind::PreVote.number(),
            to: member.0,
            from: caller.us.0,
            term: FIRST_TERM,
            ..Message::default()
        };
        let mut call = handshake::post(caller, release, question.encode_to_vec().into());
        let url = HeaderValue::from_str(self.url).map_err(|e| HttpError::Header(e.into()))?;
        call.headers.insert(PEER_URLS, url);
        let reply = self.send(at, call).await?;
        if reply.status != StatusCode::NO_CONTENT {
            let text = String::from_utf8_lossy(&reply.body).trim().to_owned();
            let status = reply.status;
            return Err(FetchError::Status { status, text });
        }
        Ok(())
    }

    /// Connects to the URL ourselves, as this visitor.
    pub async fn visit(&self, visitor: MemberId) -> Result<(), FetchError> {
        let caller = Identity {
            us: visitor,
            ..self.caller()
        };
        let mut call = HttpCall::get("/version");
        call.headers = handshake::request_headers(caller, Version::new(3, 4, 0), None);
        self.send(self.url, call).await.map(drop)
    }

    /// Whether a process of this program listens there, and waits to be added.
    pub async fn is_waiting(&self) -> bool {
        let reply = self.send(self.url, HttpCall::get("/members")).await;
        let is_ours = |reply: Reply| {
            reply.status == StatusCode::SERVICE_UNAVAILABLE
                && reply.body.trim_ascii() == MEMBERS_UNKNOWN.as_bytes()
        };
        reply.is_ok_and(is_ours)
    }

    async fn send(&self, url: &str, call: HttpCall) -> Result<Reply, FetchError> {
        let sending = call.send(self.tls, url, self.limit, handshake::REFUSAL_BYTES_MAX);
        Ok(sending.await?)
    }
}

/// Our answer to `GET /members` before we have joined.
pub(super) const MEMBERS_UNKNOWN: &str = "member list not known";
