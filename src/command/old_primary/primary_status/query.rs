//! Queries each member of the primary at its client URL for its quorum, its status and its freeze.
//!
//! A member without a quorum responds to `Status` at once, but serves no linearizable read. The
//! status is requested after that read, so that it includes every alarm committed before the query.
//!
//! # Source
//! etcd `server/etcdserver/v3_server.go` Range: `linearizableReadNotify` comes before the check of
//! the user's permissions.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use etcd_client::GetOptions;
use etcd_syncer_base::etcd::ids::{ClusterId, MemberId};
use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_base::text::message;
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_net::client::{Cluster, Failure, MemberStatus, Role};
use futures_util::future;
use futures_util::stream::{FuturesUnordered, StreamExt as _};

use super::responses::{MemberResponse, PrimaryStatus, QueriedMember, QueryError, Status};
use crate::old_primary::freeze_alarms::write_blocking_members;

/// The timeout for a member's response. A linearizable read without a quorum blocks for longer.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
const PROBED_KEY: &[u8] = b"\0";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Patience {
    /// Waits long enough for a leader election.
    Election,
    /// Does not wait for an election. A member that was silent gets this long to respond.
    Return(Duration),
}

impl Patience {
    /// The patience of a query that is repeated in the background.
    pub const POLL: Self = Self::Return(RESPONSE_TIMEOUT);
}

/// The primary's members, each with its own connections.
pub struct PrimaryMembers(Vec<Member>);

struct Member {
    client: Cluster,
    /// The member rejects this client's requests at once while it has no leader.
    leader_client: Cluster,
    /// True if the member has responded to the previous query.
    has_responded: AtomicBool,
}

impl PrimaryStatus {
    /// Queries all endpoints concurrently.
    pub async fn query(primary: Option<&ClusterConfig>) -> Self {
        let PrimaryMembers(members) = PrimaryMembers::new(primary, &Self::default());
        let queries = members.iter().map(|member| member.query(Patience::Election));
        Self { members: future::join_all(queries).await }
    }
}

impl PrimaryMembers {
    /// `earlier` shows which members have responded so far.
    pub fn new(primary: Option<&ClusterConfig>, earlier: &PrimaryStatus) -> Self {
        let Some(primary) = primary else {
            return Self(Vec::new());
        };
        let members = primary.endpoints.iter().map(|endpoint| {
            let config = ClusterConfig { endpoints: vec![endpoint.clone()], ..primary.clone() };
            let leader_client = config.cluster(Role::PRIMARY, Duration::ZERO);
            let mut known = earlier.members.iter();
            let has_responded =
                known.any(|member| member.endpoint == *endpoint && member.response.is_ok());
            Member {
                client: leader_client.member(endpoint),
                leader_client,
                has_responded: AtomicBool::new(has_responded),
            }
        });
        Self(members.collect())
    }

    pub fn client(&self, endpoint: &str) -> Option<&Cluster> {
        let mut clients = self.0.iter().map(|member| &member.client);
        clients.find(|client| client.endpoint() == endpoint)
    }

    /// Like [`PrimaryStatus::query`], for a primary that `new_primary` replaces. Returns as soon as
    /// one member has a current status.
    pub async fn poll(&self, patience: Patience, new_primary: ClusterId) -> PrimaryStatus {
        let queries = self.0.iter().map(|member| member.query(patience));
        let mut queries = FuturesUnordered::from_iter(queries);
        let mut status = PrimaryStatus::default();
        while status.serving().is_none()
            && let Some(member) = queries.next().await
        {
            status.members.push(member);
            status.disregard_new_primary(new_primary);
        }
        status
    }
}

impl Member {
    async fn query(&self, patience: Patience) -> QueriedMember {
        let response = self.request_all(patience).await;
        self.has_responded.store(response.is_ok(), Ordering::Relaxed);
        if response.is_err() {
            // After a partition, the old connections can stay silent for a long time.
            self.client.switch_endpoint();
            self.leader_client.switch_endpoint();
        }
        QueriedMember { endpoint: self.client.endpoint().to_owned(), response }
    }

    async fn request_all(&self, patience: Patience) -> Result<MemberResponse, QueryError> {
        let (reader, first_timeout) = match patience {
            Patience::Election => (&self.client, RESPONSE_TIMEOUT),
            Patience::Return(timeout) => (&self.leader_client, timeout),
        };
        if !self.has_responded.load(Ordering::Relaxed) {
            let first = tokio::time::timeout(first_timeout, self.status(None)).await;
            first.map_err(|_| no_response())??;
        }
        let quorum = confirm_quorum(reader).await;
        let has_quorum = quorum.is_some();
        let status = match self.status(quorum).await {
            Err(QueryError::Silent(why)) if has_quorum => Err(QueryError::Rejected(why)),
            status => status,
        }?;
        let voters = if has_quorum {
            Vec::new()
        } else {
            // Without the list, the member's response proves nothing about the others.
            self.voters().await.unwrap_or_default()
        };
        Ok(MemberResponse { status, has_quorum, voters })
    }

    /// The member's status, or `None` if the member denies access.
    async fn status(&self, quorum: Option<Quorum>) -> Result<Option<Status>, QueryError> {
        let client = &self.client;
        let connection = client.connection_without_login().await?;
        let mut maintenance = connection.client.maintenance_client();
        let mut response = client.attempt(maintenance.status()).await;
        // A password login needs a quorum.
        if quorum.is_some()
            && response.as_ref().is_err_and(Failure::is_access_denied)
            && client.session().has_user()
            && client.log_in(&connection).await.is_ok()
        {
            response = client.attempt(maintenance.status()).await;
        }
        let mut status = match response {
            Ok(response) => match MemberStatus::of(&response) {
                // Even such a response shows that a server is running.
                Err(_) => return Err(QueryError::Rejected("its response has no header".into())),
                status => status,
            },
            Err(failure) => Err(failure),
        };
        // Behind a proxy or a balancer, another member may have responded, and that one may lag.
        if let Some(member) = quorum.and_then(|quorum| quorum.confirmed_by)
            && status.as_ref().is_ok_and(|status| status.member != member)
        {
            let member = client.catch_up(PROBED_KEY).await?.member;
            status = client.status_of(member).await;
        }
        match status {
            Err(failure) if failure.is_access_denied() => Ok(None),
            status => Ok(Some(status?.into())),
        }
    }

    async fn voters(&self) -> Result<Vec<MemberId>, Failure> {
        let connection = self.client.connection_without_login().await?;
        let mut membership = connection.client.cluster_client();
        let list = self.client.attempt(membership.member_list()).await?;
        let voters = list.members().iter().filter(|member| !member.is_learner());
        Ok(voters.map(|member| MemberId(member.id())).collect())
    }
}

impl From<Failure> for QueryError {
    fn from(failure: Failure) -> Self {
        let reason = failure.detail();
        if matches!(failure, Failure::NotApplied(_) | Failure::Unknown(_)) {
            Self::Silent(message!["does not respond: ", reason])
        } else {
            Self::Rejected(reason)
        }
    }
}

fn no_response() -> QueryError {
    QueryError::Silent("no response".into())
}

impl From<MemberStatus> for Status {
    fn from(status: MemberStatus) -> Self {
        Self {
            cluster: status.cluster,
            member: status.member,
            has_leader: status.leader.is_some() && !status.is_learner,
            index: status.committed,
            revision: status.revision.0,
            database_bytes: status.database_bytes.cast_signed(),
            frozen_by: write_blocking_members(&status.alarms, &status.version),
            version: status.version,
        }
    }
}

/// A linearizable read has succeeded.
#[derive(Clone, Copy)]
struct Quorum {
    /// `None` if the read was denied, because an error has no header.
    confirmed_by: Option<MemberId>,
}

async fn confirm_quorum(member: &Cluster) -> Option<Quorum> {
    let connection = member.connection_without_login().await.ok()?;
    let mut client = connection.client.kv_client();
    let read = client.get(PROBED_KEY, Some(GetOptions::new().with_count_only()));
    let confirmed_by = match member.attempt(read).await {
        Ok(response) => response.header().map(|header| MemberId(header.member_id())),
        // etcd confirms the quorum before it checks permissions, so an auth error proves a quorum.
        Err(failure) if failure.is_access_denied() => None,
        Err(_) => return None,
    };
    Some(Quorum { confirmed_by })
}

/// Fails unless all endpoints belong to one cluster, and to `expected` if that is set. Unreachable
/// endpoints are ignored.
pub async fn require_one_cluster(
    primary: &ClusterConfig,
    expected: Option<ClusterId>,
) -> Result<(), Fatal> {
    let members = primary.members();
    let mut first = expected;
    for (endpoint, cluster) in members.clusters(RESPONSE_TIMEOUT).await {
        let other = *first.get_or_insert(cluster);
        if cluster != other {
            let message = match expected {
                Some(_) => message![
                    "--primary-endpoints belong to cluster {cluster} ({endpoint}), but the \
                     stream's primary is {other}"
                ],
                None => message![
                    "--primary-endpoints belong to different clusters: {endpoint} to {cluster}, \
                     and another endpoint to {other}",
                    hint = "specify the members of one cluster only"
                ],
            };
            return Err(Fatal::new(Cause::ClusterMismatch, message));
        }
    }
    Ok(())
}

/// The endpoints that serve no linearizable read.
async fn failing_endpoints(cluster: &ClusterConfig) -> Vec<String> {
    let all = cluster.cluster(Role::PRIMARY, Duration::ZERO);
    let checks = cluster.endpoints.iter().map(async |endpoint| {
        let member = all.member(endpoint);
        let served = tokio::time::timeout(RESPONSE_TIMEOUT, confirm_quorum(&member)).await;
        (!matches!(served, Ok(Some(_)))).then(|| endpoint.clone())
    });
    future::join_all(checks).await.into_iter().flatten().collect()
}

/// Moves the failing endpoints to the end, and returns them.
pub async fn sort_endpoints(cluster: &mut ClusterConfig) -> Vec<String> {
    let failing = failing_endpoints(cluster).await;
    cluster.endpoints.sort_by_key(|endpoint| failing.contains(endpoint));
    failing
}

#[cfg(test)]
mod tests {
    use etcd_syncer_model::pipeline::freeze;
    use etcd_syncer_net::client::parse_alarm;

    use super::*;

    const FROZEN: [&str; 2] = ["NOSPACE", "CORRUPT"];

    #[test]
    fn the_errors_of_a_member_show_whether_it_accepts_writes() {
        let own_freeze = freeze::member(ClusterId(1), "s", 1);
        let [no_space, corrupt] =
            FROZEN.map(|kind| format!("memberID:{} alarm:{kind} ", own_freeze.0));
        let damage = "memberID:7  alarm:CORRUPT".to_owned();
        for (errors, is_stopped) in [
            (vec![no_space.clone(), corrupt.clone()], [true, true]),
            (vec![corrupt], [false, true]),
            (vec![no_space, "etcdserver: no leader".to_owned()], [false, false]),
            (vec![damage], [true, true]),
            (vec![], [false, false]),
        ] {
            let alarms = Vec::from_iter(errors.iter().filter_map(|error| parse_alarm(error)));
            let found = ["3.5.36", "3.6.17"]
                .map(|version| !write_blocking_members(&alarms, version).is_empty());
            assert_eq!(found, is_stopped, "{errors:?}");
        }
    }
}
