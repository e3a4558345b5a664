//! Renews leases, with one request for each on a keep-alive stream.
//!
//! grpc-proxy stays silent about a lease that it is already renewing for another stream. So if
//! responses are late, a last request follows, for a lease that does not exist. A member responds
//! in order, and only a proxy can respond to that request before the others.
//!
//! # Source
//! etcd `server/etcdserver/api/v3rpc/lease.go`: the response for a lease that does not exist has
//! TTL 0. `v3_server.go`, `LeaseRenew`: a follower forwards each renewal to the leader over a
//! separate connection. `server/proxy/grpcproxy/lease.go`: the proxy responds in any order. It
//! renews a lease once for all its streams, every third of the TTL, and without their tokens.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use etcd_client::Error;
use etcd_client::proto::PbLeaseKeepAliveResponse;
use etcd_syncer_base::etcd::ids::LeaseId;
use etcd_syncer_base::etcd::pb::etcdpb;
use futures_util::future::{self, BoxFuture, FutureExt as _};
use futures_util::stream::{self, StreamExt as _};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use tonic::Streaming;

use super::auth_session::Connection;
use super::leases::BULK_LEASES_MIN;
use super::{Cluster, Failure, grpc_codec};

const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
const STREAMS: usize = 8;
/// grpc-proxy sends its renewals twice a second.
const PROXY_RESPONDS_WITHIN: Duration = Duration::from_millis(700);
/// etcd grants no lease with this ID.
pub const NO_LEASE: LeaseId = LeaseId(0);

/// The TTL of each lease that has a response; `None` for a lease that does not exist.
type Ttls = BTreeMap<LeaseId, Option<i64>>;

struct Renewals {
    responses: Streaming<Bytes>,
    /// Dropping this ends the requests, after which grpc-proxy would discard pending responses.
    _requests: oneshot::Sender<()>,
    /// The leases without a response.
    pending: BTreeSet<LeaseId>,
    ttls: Ttls,
}

impl Renewals {
    /// Also waits for the first response, so that the caller sees a rejected token.
    async fn start(to: Connection, leases: BTreeSet<LeaseId>) -> Result<Self, Error> {
        let (_requests, dropped) = oneshot::channel();
        let last = sleep(PROXY_RESPONDS_WITHIN).map(|()| NO_LEASE);
        let requests = stream::iter(leases.clone())
            .chain(stream::once(last))
            // A keep-alive request has the same single field.
            .map(|lease| grpc_codec::encode(etcdpb::LeaseRevokeRequest { id: lease.0 }))
            .chain(stream::pending())
            .take_until(dropped);
        let mut renewals = Self {
            responses: to.open_stream(KEEP_ALIVE, requests.boxed()).await?,
            _requests,
            pending: leases,
            ttls: Ttls::new(),
        };
        renewals.receive().await?;
        Ok(renewals)
    }

    async fn receive(&mut self) -> Result<(), Error> {
        let closed = || Error::LeaseKeepAliveError("the keep-alive stream was closed".to_owned());
        let encoded = self.responses.message().await?.ok_or_else(closed)?;
        let PbLeaseKeepAliveResponse { id, ttl, .. } = grpc_codec::decode(encoded)?;
        self.pending.remove(&LeaseId(id));
        self.ttls.insert(LeaseId(id), (ttl > 0).then_some(ttl));
        Ok(())
    }
}

impl Cluster {
    /// Renews leases once. Returns each lease's TTL; None for a lease that does not exist.
    pub fn renew<'a>(
        &'a self,
        leases: &'a [LeaseId],
    ) -> BoxFuture<'a, Result<Vec<Option<i64>>, Failure>> {
        Box::pin(async move {
            let mut per_stream = BULK_LEASES_MIN;
            if leases.len() >= BULK_LEASES_MIN {
                self.switch_to_leader().await;
                per_stream = leases.len().div_ceil(STREAMS);
            }
            let parts = leases.chunks(per_stream);
            let renewed = future::try_join_all(parts.map(|part| self.renew_on_one_stream(part)));
            Ok(renewed.await?.concat())
        })
    }

    async fn renew_on_one_stream(&self, leases: &[LeaseId]) -> Result<Vec<Option<i64>>, Failure> {
        let distinct = BTreeSet::from_iter(leases.iter().copied());
        let mut renewals = self.call(|to| Renewals::start(to, distinct.clone())).await?;
        while !renewals.pending.is_empty() {
            let is_overtaken = renewals.ttls.contains_key(&NO_LEASE);
            let receiving = self.attempt(renewals.receive());
            if !is_overtaken {
                receiving.await?;
            } else if let Ok(received) = timeout(PROXY_RESPONDS_WITHIN, receiving).await {
                received?;
            } else {
                break;
            }
        }
        let mut ttls = renewals.ttls;
        ttls.extend(self.granted_ttls(Vec::from_iter(renewals.pending)).await?);
        Ok(leases.iter().map(|lease| ttls[lease]).collect())
    }
}
