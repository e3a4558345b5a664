//! Finds the standby's leader among the configured peer URLs, and posts the proposals of ordered
//! writes to it.
//!
//! No peer route reports the responding member's id, and a configured URL may differ from the
//! advertised one (NAT, proxies). So the leader is identified through the route on which followers
//! forward lease renewals: for lease 0, which never exists, only the leader responds with "lease
//! not found".
//!
//! # Source
//! etcd `server/lease/leasehttp/http.go`; `server/etcdserver/api/rafthttp/http.go`.

use std::time::Duration;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{ClusterId, LeaseId, MemberId};
use etcd_syncer_base::etcd::pb::etcdpb::LeaseRevokeRequest;
use etcd_syncer_base::etcd::version::Version;
use etcd_syncer_base::text::{Message, ToMessage, join_failures, message};
use etcd_syncer_net::client::{Cluster, Failure};
use etcd_syncer_net::error_chain::with_causes;
use etcd_syncer_net::peer::handshake;
use etcd_syncer_net::tls::Tls;
use etcd_syncer_net::tls::http_client::{HttpCall, HttpConnection, HttpError, Reply};
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use hyper::{Method, StatusCode};
use prost::Message as _;
use tokio::time::Instant;

use super::proposal::Login;
use super::validation::Limits;
use crate::standby::member_metric::auth_revision;

/// The longest that a request or a group waits before writes fall back to the client API.
pub(super) const TIMEOUT: Duration = Duration::from_secs(1);
/// etcd closes a peer connection after five idle seconds.
const IDLE_MAX: Duration = Duration::from_secs(3);
/// A round trip below this is shorter than applying one proposal.
const NEAR: Duration = Duration::from_millis(5);
/// Enough for a member list.
const RESPONSE_BYTES_MAX: usize = 256 << 10;

#[derive(Debug, thiserror::Error)]
#[error("{}", self.to_message())]
pub(super) enum LeaderError {
    Status(#[from] Failure),
    /// A request for the proof of the peer port has failed at the client API.
    NoProof(Failure),
    Timeout(Message),
    /// No URL is known, or none reaches the leader.
    NotFound(Message),
    Other(Message),
}

impl ToMessage for LeaderError {
    fn to_message(&self) -> Message {
        match self {
            Self::Status(failure) => {
                message!["cannot query the standby's status: ", failure.detail().without_id()]
            }
            Self::NoProof(failure) => {
                message!["cannot identify the standby's peer port: ", failure.detail().without_id()]
            }
            Self::Timeout(why) | Self::NotFound(why) | Self::Other(why) => why.clone(),
        }
    }
}

/// A connection to the peer port of a member of the standby.
#[derive(Debug)]
pub(super) struct Member {
    pub(super) url: String,
    connection: HttpConnection,
    /// The shortest request duration observed.
    round_trip: Duration,
}

impl Member {
    /// Connects, and verifies the cluster id before sending anything else, because the URL may
    /// point to the primary by mistake.
    pub(super) async fn connect(
        url: &str,
        tls: Option<&Tls>,
        expected: ClusterId,
    ) -> Result<Self, LeaderError> {
        let (reply, connection) = HttpCall::get("/members")
            .send_first(tls, url, TIMEOUT, RESPONSE_BYTES_MAX)
            .await
            .map_err(|error| http_error(url, error))?;
        let status = reply.status;
        match handshake::cluster(&reply.headers) {
            Some(found) if found == expected => {
                Ok(Self { url: url.to_owned(), connection, round_trip: TIMEOUT })
            }
            Some(found) => Err(LeaderError::Other(message![
                "{url} belongs to cluster {found}, and the standby is cluster {expected}"
            ])),
            None => {
                Err(LeaderError::Other(message!["{url} is not a peer URL of etcd (HTTP {status})"]))
            }
        }
    }

    /// Tries all URLs at once, so that an unresponsive follower causes no delay.
    pub(super) async fn find_leader(
        urls: &[String],
        tls: Option<&Tls>,
        cluster: ClusterId,
    ) -> Result<Self, LeaderError> {
        let attempts = urls.iter().map(|url| async move {
            let member = Self::connect(url, tls, cluster).await?;
            member.verify_leader().await
        });
        let mut attempts: FuturesUnordered<_> = attempts.collect();
        let mut errors = Vec::new();
        while let Some(attempt) = attempts.next().await {
            match attempt {
                Ok(leader) => return Ok(leader),
                Err(error) => errors.push(error),
            }
        }
        errors.sort_by_cached_key(ToString::to_string);
        let errors = join_failures(errors.iter().map(LeaderError::to_message));
        let why = message!["no URL in --standby-peer-urls reaches the standby's leader (", errors];
        Err(LeaderError::NotFound(why.with_detail(")")))
    }

    async fn verify_leader(mut self) -> Result<Self, LeaderError> {
        self.has_lease(LeaseId(0)).await?;
        Ok(self)
    }

    /// Renews the lease. Fails unless the member is a leader.
    pub(super) async fn has_lease(&mut self, lease: LeaseId) -> Result<bool, LeaderError> {
        // A renewal has the same field as a revocation.
        let body = LeaseRevokeRequest { id: lease.0 }.encode_to_vec().into();
        let renewal = HttpCall { method: Method::POST, body, ..HttpCall::get("/leases") };
        let reply = self.send(renewal, TIMEOUT).await?;
        if reply.status == StatusCode::OK {
            Ok(true)
        } else if reply.status == StatusCode::NOT_FOUND
            && reply.body.starts_with(b"lease not found")
        {
            Ok(false)
        } else {
            Err(LeaderError::Other(message![self.url, " is not the leader"]))
        }
    }

    async fn send(&mut self, call: HttpCall, timeout: Duration) -> Result<Reply, LeaderError> {
        let began = Instant::now();
        let sent = self.connection.send(call, timeout, RESPONSE_BYTES_MAX).await;
        self.round_trip = self.round_trip.min(began.elapsed());
        sent.map_err(|error| http_error(&self.url, error))
    }
}

fn http_error(url: &str, error: HttpError) -> LeaderError {
    let why = message!["{url}: ", with_causes(&error).without_id()];
    if let HttpError::Timeout { .. } = error {
        LeaderError::Timeout(why)
    } else {
        LeaderError::Other(why)
    }
}

/// The standby's leader in one term.
#[derive(Debug)]
pub(super) struct Leader {
    pub(super) id: MemberId,
    pub(super) term: u64,
    /// Learned again for each connection, because members may have restarted with different limits.
    pub(super) limits: Limits,
    pub(super) login: Login,
    pub(super) cluster: ClusterId,
    pub(super) version: Version,
    pub(super) member: Member,
    pub(super) used: Instant,
}

/// Reads the auth revision, and then verifies that the user is still accepted.
pub(super) async fn read_login(cluster: &Cluster) -> Result<Login, LeaderError> {
    let Some(user) = cluster.session().user() else {
        return Ok(Login::default());
    };
    let auth_revision = auth_revision(cluster).await?.ok_or_else(|| {
        LeaderError::Other(message![
            "the standby's auth revision cannot be read, neither by a request nor from /metrics"
        ])
    })?;
    cluster.read_header().await?;
    Ok(Login { user, auth_revision })
}

impl Leader {
    pub(super) fn is_idle(&self) -> bool {
        self.used.elapsed() > IDLE_MAX
    }

    pub(super) fn is_distant(&self) -> bool {
        self.member.round_trip > NEAR
    }

    /// Returns once raft has accepted the message, which does not guarantee that it is applied.
    pub(super) fn propose(
        &mut self,
        message: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<(), LeaderError>> {
        Box::pin(async move {
            let call = handshake::post_as_outsider(self.cluster, self.version, message);
            let status = self.member.send(call, timeout).await?.status;
            self.used = Instant::now();
            if status == StatusCode::NO_CONTENT {
                return Ok(());
            }
            let url = &self.member.url;
            Err(LeaderError::Other(message!["{url} rejected a proposal (HTTP {status})"]))
        })
    }
}
