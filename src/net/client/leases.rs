//! Lease requests (grant, revoke, time to live), run concurrently so that they scale to hundreds of
//! thousands of leases.
//!
//! # Source
//! etcd `server/etcdserver/api/v3rpc/lease.go`: for a lease that does not exist, `LeaseTimeToLive`
//! returns TTL -1.

use std::collections::BTreeMap;

use etcd_client::LeaseGrantOptions;
use etcd_client::proto::{PbLeaseLeasesResponse, PbLeaseTimeToLiveResponse};
use etcd_syncer_base::etcd::ids::{LeaseId, MemberId, Term};
use etcd_syncer_base::etcd::pb::etcdpb;
use etcd_syncer_base::exit::Fatal;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, StreamExt, TryStreamExt};

use super::{Cluster, Failure};

const LEASES: &str = "/etcdserverpb.Lease/LeaseLeases";
const TIME_TO_LIVE: &str = "/etcdserverpb.Lease/LeaseTimeToLive";

/// Maximum number of requests in flight. More gain little, and etcd rejects requests when 5,000 are
/// pending.
const IN_FLIGHT_MAX: usize = 64;
/// From this many leases on, requests go directly to the leader, and renewals use several streams.
pub(super) const BULK_LEASES_MIN: usize = 500;

/// An existing lease, as the cluster reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GrantedLease {
    /// The granted TTL in seconds, which is at least the cluster's minimum TTL.
    pub ttl: i64,
    pub has_keys: bool,
}

/// The remaining time to live of a lease.
#[derive(Clone, Copy, Debug)]
pub struct RemainingTtl {
    /// Rounded towards zero; negative for a lease that has expired and is not revoked yet.
    pub seconds: i64,
    pub granted: i64,
    /// The responding member's term. A new leader resets the remaining time of all leases.
    pub term: Term,
}

impl Cluster {
    /// Grants leases with the given ids and TTLs in seconds. Returns one result per lease, in
    /// order; [`Failure::AlreadyDone`] for a lease that exists.
    pub fn grant<'a>(
        &'a self,
        leases: &'a [(LeaseId, i64)],
    ) -> BoxFuture<'a, Vec<Result<(), Failure>>> {
        Box::pin(async move {
            if leases.len() >= BULK_LEASES_MIN {
                self.switch_to_leader().await;
            }
            let connection = match self.connection().await {
                Ok(connection) => connection,
                Err(failure) => return vec![Err(failure); leases.len()],
            };
            let grants = leases.iter().copied().map(|(id, ttl)| {
                let mut client = connection.client.lease_client();
                let options = LeaseGrantOptions::new().with_id(id.0);
                async move {
                    let granting = client.grant(ttl, Some(options));
                    self.attempt(granting).await.map(drop)
                }
            });
            stream::iter(grants).buffered(IN_FLIGHT_MAX).collect().await
        })
    }

    /// Lists the ids of all leases.
    pub async fn leases(&self) -> Result<Vec<LeaseId>, Failure> {
        let request = etcdpb::LeaseLeasesRequest {};
        let answer: PbLeaseLeasesResponse = self.send_with_retry(LEASES, &request).await?;
        let leases = answer.leases.into_iter();
        Ok(leases.map(|lease| LeaseId(lease.id)).collect())
    }

    /// Lists the leases that `member` has. The request is not linearizable, so the response of
    /// another member, as through grpc-proxy, is an error.
    pub async fn leases_of(&self, member: MemberId) -> Result<Vec<LeaseId>, Failure> {
        let request = etcdpb::LeaseLeasesRequest {};
        let response: PbLeaseLeasesResponse = self.send(LEASES, &request).await?;
        if response.header.map(|header| MemberId(header.member_id)) != Some(member) {
            return Err(Failure::Unknown("another member has responded".into()));
        }
        let leases = response.leases.into_iter();
        Ok(leases.map(|lease| LeaseId(lease.id)).collect())
    }

    /// Looks up each lease's granted TTL and whether it has keys; None for a lease that does not
    /// exist.
    pub fn describe_leases<'a>(
        &'a self,
        leases: &'a [LeaseId],
    ) -> BoxFuture<'a, Result<Vec<Option<GrantedLease>>, Failure>> {
        Box::pin(
            self.read_leases(leases, |ttl, keys| GrantedLease { ttl, has_keys: !keys.is_empty() }),
        )
    }

    pub async fn has_lease(&self, lease: LeaseId) -> Result<bool, Failure> {
        Ok(self.describe_leases(&[lease]).await?.iter().any(Option::is_some))
    }

    /// Lists all leases, each with the result of calling `read` on its granted TTL in seconds and
    /// its keys.
    pub async fn lease_table<T>(
        &self,
        read: impl Fn(i64, &[Vec<u8>]) -> T,
    ) -> Result<BTreeMap<LeaseId, T>, Fatal> {
        let failed = |failure: Failure| self.fatal("list the leases of", &failure);
        let leases = self.leases().await.map_err(failed)?;
        let found = self.read_leases(&leases, read).await.map_err(failed)?;
        // Skip leases that were revoked or expired since they were listed.
        Ok(leases.into_iter().zip(found).filter_map(|(id, found)| Some((id, found?))).collect())
    }

    /// Returns each lease's granted TTL in seconds; None for a lease that does not exist. Needs no
    /// permission for the attached keys.
    pub fn granted_ttls(
        &self,
        leases: Vec<LeaseId>,
    ) -> BoxFuture<'_, Result<BTreeMap<LeaseId, Option<i64>>, Failure>> {
        Box::pin(async move {
            let asked = leases.into_iter().map(|lease| async move {
                let answer = self.time_to_live(lease, false).await?;
                Ok((lease, answer.map(|answer| answer.granted_ttl)))
            });
            stream::iter(asked).buffer_unordered(IN_FLIGHT_MAX).try_collect().await
        })
    }

    /// Returns each lease's remaining time; None for a lease that does not exist. Needs no
    /// permission for the attached keys.
    pub fn remaining_ttls<'a>(
        &'a self,
        leases: &'a [LeaseId],
    ) -> BoxFuture<'a, Result<Vec<Option<RemainingTtl>>, Failure>> {
        Box::pin(async move {
            let asked = leases.iter().copied().map(|lease| async move {
                let response = self.time_to_live(lease, false).await?;
                Ok(response.map(|response| RemainingTtl {
                    seconds: response.ttl,
                    granted: response.granted_ttl,
                    term: Term(response.header.map_or(0, |header| header.raft_term)),
                }))
            });
            stream::iter(asked).buffered(IN_FLIGHT_MAX).try_collect().await
        })
    }

    /// Returns the keys attached to a lease; empty if the lease does not exist.
    pub async fn keys_of_lease(&self, lease: LeaseId) -> Result<Vec<Vec<u8>>, Failure> {
        let response = self.time_to_live(lease, true).await?;
        Ok(response.map(|response| response.keys).unwrap_or_default())
    }

    async fn read_leases<T>(
        &self,
        leases: &[LeaseId],
        read: impl Fn(i64, &[Vec<u8>]) -> T,
    ) -> Result<Vec<Option<T>>, Failure> {
        let read = &read;
        let asked = leases.iter().copied().map(|lease| async move {
            let answer = self.time_to_live(lease, true).await?;
            Ok(answer.map(|answer| read(answer.granted_ttl, &answer.keys)))
        });
        let answers: Vec<_> = stream::iter(asked).buffered(IN_FLIGHT_MAX).collect().await;
        answers.into_iter().collect()
    }

    /// Sends `LeaseTimeToLive`, which the leader serves. None if the lease does not exist.
    async fn time_to_live(
        &self,
        lease: LeaseId,
        keys: bool,
    ) -> Result<Option<PbLeaseTimeToLiveResponse>, Failure> {
        let request = etcdpb::LeaseTimeToLiveRequest { id: lease.0, keys };
        let asked = self.send_with_retry(TIME_TO_LIVE, &request).await;
        let answer: PbLeaseTimeToLiveResponse = match asked {
            Err(Failure::LeaseNotFound(_)) => return Ok(None),
            answer => answer?,
        };
        // An expired lease has a negative TTL, but exists until the leader revokes it.
        let exists = answer.ttl >= 0 || answer.granted_ttl > 0;
        Ok(exists.then_some(answer))
    }

    /// Revokes leases, which deletes their keys. A lease that does not exist is not an error.
    ///
    /// # Errors
    /// As [`Self::call`]. Some of the leases may have been revoked.
    pub fn revoke<'a>(&'a self, leases: &'a [LeaseId]) -> BoxFuture<'a, Result<(), Failure>> {
        Box::pin(async move {
            let ends = leases.iter().copied().map(|lease| async move {
                let asked = self.call(|to| async move {
                    let mut client = to.client.lease_client();
                    client.revoke(lease.0).await
                });
                match asked.await {
                    Ok(_) | Err(Failure::LeaseNotFound(_)) => Ok(()),
                    Err(failure) => Err(failure),
                }
            });
            let ended: Vec<Result<(), Failure>> =
                stream::iter(ends).buffered(IN_FLIGHT_MAX).collect().await;
            ended.into_iter().collect()
        })
    }
}
