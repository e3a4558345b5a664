//! Queries each member of the primary at its client URL for its status, quorum and freeze. The
//! commands use this to find out whether a primary is lost, frozen or accepting writes.
//!
//! A member without a quorum responds to `Status` at once, but serves no linearizable read.
//!
//! # Source
//! etcd `server/etcdserver/v3_server.go` Range: `linearizableReadNotify` comes before the check of
//! the user's permissions.

use std::time::Duration;

use etcd_client::{GetOptions, MaintenanceClient};
use futures_util::future;
use itertools::Itertools as _;

use super::freeze_alarms::{nospace_lifts_corrupt, write_blocking_members};
use crate::client::{Cluster, Failure, MemberClients, Role, parse_alarm};
use crate::config::ClusterConfig;
use crate::etcd::ids::{ClusterId, MemberId, RaftIndex, Revision};
use crate::exit::{Cause, Fatal};
use crate::ledger::checkpoint::Checkpoint;
use crate::pipeline::freeze;

/// The timeout for a member's response. A linearizable read without a quorum blocks for longer.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// The time for the first response of a member that has already missed that timeout.
const RETURN_TIMEOUT: Duration = Duration::from_millis(1_500);

#[derive(Clone, Debug, serde::Serialize)]
pub struct MemberResponse {
    /// `None` if the member refuses the login.
    pub status: Option<Status>,
    /// True if a linearizable read through this member reached a quorum.
    pub has_quorum: bool,
}

#[derive(Clone, Debug, serde::Serialize)]
pub struct Status {
    pub cluster: ClusterId,
    /// The commit index as this member knows it.
    pub index: RaftIndex,
    pub revision: i64,
    pub version: String,
    pub database_bytes: i64,
    /// The member ids whose alarms make the primary reject writes, as after a switchover.
    pub frozen_by: Vec<MemberId>,
}

impl Status {
    pub(crate) fn is_of_other_history(&self, checkpoint: &Checkpoint) -> bool {
        checkpoint.is_other_history(self.index, Revision(self.revision))
    }

    /// The number of entries that the member has beyond a checkpoint. `None` if the member is
    /// behind or has a different history. Without a raft index, only entries with a revision can be
    /// counted.
    pub(crate) fn ahead_of(&self, checkpoint: &Checkpoint) -> Option<u64> {
        match checkpoint.source.traits().has_raft_index {
            _ if self.is_of_other_history(checkpoint) => None,
            true => self.index.0.checked_sub(checkpoint.index.0),
            false => u64::try_from(self.revision - checkpoint.revision.0).ok(),
        }
    }
}

impl MemberResponse {
    /// True if an alarm makes the primary reject writes.
    #[must_use]
    pub fn is_frozen(&self) -> bool {
        let status = self.status.as_ref();
        status.is_some_and(|status| !status.frozen_by.is_empty())
    }
}

/// Each queried endpoint, with its response or error.
#[derive(Clone, Debug, Default, serde::Serialize)]
pub struct PrimaryStatus {
    pub members: Vec<(String, Result<MemberResponse, String>)>,
}

impl PrimaryStatus {
    /// Queries all endpoints concurrently.
    pub async fn query(primary: Option<&ClusterConfig>) -> Self {
        Self::default().query_again(primary).await
    }

    /// Like [`Self::query`], but waits less for the members that did not respond this time.
    pub async fn query_again(&self, primary: Option<&ClusterConfig>) -> Self {
        let Some(primary) = primary else {
            return Self::default();
        };
        self.query_all(primary, 2 * RESPONSE_TIMEOUT).await
    }

    async fn query_all(&self, cluster: &ClusterConfig, timeout: Duration) -> Self {
        let querying = cluster.endpoints.iter().map(|endpoint| async move {
            let member = cluster.cluster(Role::PRIMARY, Duration::ZERO);
            let member = member.member(endpoint);
            let mut earlier = self.members.iter();
            let first_within = match earlier.any(|it| it.0 == *endpoint && it.1.is_err()) {
                true => RETURN_TIMEOUT,
                false => timeout,
            };
            let response = within(timeout, Box::pin(query_member(&member, first_within)));
            (endpoint.clone(), response.await.flatten())
        });
        Self {
            members: future::join_all(querying).await,
        }
    }

    /// The endpoints with the unresponsive ones last, because requests try them in order.
    pub(crate) fn sorted_endpoints(&self) -> Vec<String> {
        let members = self.members.iter().sorted_by_key(|it| it.1.is_err());
        members.map(|(endpoint, _)| endpoint.clone()).collect()
    }

    /// Replaces the responses of the members of `cluster` with an error.
    pub(crate) fn disregard(&mut self, cluster: ClusterId, why: &str) {
        for (_, response) in &mut self.members {
            let status = response.as_ref().ok().and_then(|it| it.status.as_ref());
            if status.is_some_and(|status| status.cluster == cluster) {
                *response = Err(why.to_owned());
            }
        }
    }

    fn responses(&self) -> impl Iterator<Item = &MemberResponse> {
        let members = self.members.iter();
        members.filter_map(|(_, response)| response.as_ref().ok())
    }

    /// The statuses of the members that accepted the login.
    pub fn statuses(&self) -> impl Iterator<Item = &Status> {
        self.responses()
            .filter_map(|response| response.status.as_ref())
    }

    /// False if no member responded. The cause may be a network partition as well as a lost
    /// primary.
    #[must_use]
    pub fn has_response(&self) -> bool {
        self.responses().next().is_some()
    }

    #[must_use]
    pub fn has_quorum(&self) -> bool {
        self.responses().any(|response| response.has_quorum)
    }

    #[must_use]
    pub fn accepts_writes(&self) -> bool {
        let mut responses = self.responses();
        responses.any(|response| response.has_quorum && !response.is_frozen())
    }

    /// True if the member with the highest commit index still has the alarms of this freeze.
    #[must_use]
    pub fn is_frozen_by(&self, member: MemberId) -> bool {
        let furthest = self.furthest();
        furthest.is_some_and(|(_, status)| status.frozen_by.contains(&member))
    }

    /// True if the primary is frozen for a different standby or stream.
    #[must_use]
    pub fn is_frozen_for_another(&self, is_own: impl Fn(MemberId) -> bool) -> bool {
        let mut members = self.statuses().flat_map(|status| &status.frozen_by);
        members.any(|by| freeze::is_member(*by) && !is_own(*by))
    }

    /// The highest commit index that any member reports.
    #[must_use]
    pub fn index(&self) -> Option<RaftIndex> {
        self.statuses().map(|status| status.index).max()
    }

    /// The endpoint and status of the member with the highest commit index.
    #[must_use]
    pub fn furthest(&self) -> Option<(&str, &Status)> {
        let members = self.members.iter().filter_map(|(endpoint, response)| {
            let status = response.as_ref().ok()?.status.as_ref()?;
            Some((endpoint.as_str(), status))
        });
        members.max_by_key(|(_, status)| status.index)
    }

    /// The highest revision that any member reports.
    #[must_use]
    pub fn revision(&self) -> Option<i64> {
        self.statuses().map(|status| status.revision).max()
    }
}

/// Fails unless all endpoints belong to one cluster, and to `expected` if that is set. Unreachable
/// endpoints are ignored.
pub async fn require_one_cluster(
    primary: &ClusterConfig,
    expected: Option<ClusterId>,
) -> Result<(), Fatal> {
    let members = MemberClients::new(primary.endpoints.clone(), &primary.session);
    let mut first = expected;
    for (endpoint, cluster) in members.clusters(RESPONSE_TIMEOUT).await {
        let other = *first.get_or_insert(cluster);
        if cluster != other {
            let message = match expected {
                Some(_) => format!(
                    "--primary-endpoints belong to cluster {cluster} ({endpoint}), but the \
                     stream's primary is {other}"
                ),
                None => format!(
                    "--primary-endpoints belong to different clusters: {endpoint} to {cluster}, \
                     and another endpoint to {other}; hint: specify the members of one cluster only"
                ),
            };
            return Err(Fatal::new(Cause::ClusterMismatch, message));
        }
    }
    Ok(())
}

/// Moves unresponsive endpoints to the end.
pub(crate) async fn sort_endpoints(cluster: &mut ClusterConfig) {
    let unknown = PrimaryStatus::default();
    let status = unknown.query_all(cluster, RESPONSE_TIMEOUT).await;
    cluster.endpoints = status.sorted_endpoints();
}

async fn within<T>(timeout: Duration, request: impl Future<Output = T>) -> Result<T, String> {
    let response = tokio::time::timeout(timeout, request).await;
    response.map_err(|_| "no response".to_owned())
}

async fn query_member(member: &Cluster, first_within: Duration) -> Result<MemberResponse, String> {
    // Run both concurrently: without a quorum, the login and the read each block until the timeout.
    let has_quorum = async { Ok(has_quorum(member).await) };
    let querying = future::try_join(status(member, first_within), has_quorum);
    let (status, has_quorum) = Box::pin(querying).await?;
    Ok(MemberResponse { status, has_quorum })
}

/// The member's status, or `None` if the member refuses the login.
async fn status(member: &Cluster, first_within: Duration) -> Result<Option<Status>, String> {
    let unreachable = |failure: Failure| format!("does not respond: {}", failure.reason());
    let request = async |mut client: MaintenanceClient| member.attempt(client.status()).await;
    let first = async {
        let connection = member.connection_without_login().await?;
        let response = request(connection.client.maintenance_client()).await;
        Ok((connection, response))
    };
    let (connection, mut response) = within(first_within, first).await?.map_err(unreachable)?;
    if response.as_ref().is_err_and(Failure::is_access_denied) {
        // A password login needs a quorum.
        if !member.session().has_user() || member.log_in(&connection).await.is_err() {
            return Ok(None);
        }
        response = request(connection.client.maintenance_client()).await;
    }
    let response = match response {
        Err(failure) if failure.is_access_denied() => {
            return Ok(None);
        }
        response => response.map_err(unreachable)?,
    };
    let header = response.header().ok_or("a response without a header")?;
    Ok(Some(Status {
        cluster: ClusterId(header.cluster_id()),
        index: RaftIndex(response.raft_index()),
        revision: header.revision(),
        version: response.version().to_owned(),
        database_bytes: response.db_size(),
        frozen_by: stopped_by_errors(response.errors(), response.version()),
    }))
}

/// etcd lists the active alarms in the `errors` field of a status response.
fn stopped_by_errors(errors: &[String], version: &str) -> Vec<MemberId> {
    let alarms: Vec<_> = errors
        .iter()
        .filter_map(|error| parse_alarm(error))
        .collect();
    write_blocking_members(&alarms, nospace_lifts_corrupt(version))
}

async fn has_quorum(member: &Cluster) -> bool {
    let Ok(connection) = member.connection_without_login().await else {
        return false;
    };
    let mut client = connection.client.kv_client();
    let read = client.get("\0", Some(GetOptions::new().with_count_only()));
    match member.attempt(read).await {
        Ok(_) => true,
        // etcd confirms the quorum before it checks permissions, so an auth error proves a quorum.
        Err(failure) => failure.is_access_denied(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FROZEN: [&str; 2] = ["NOSPACE", "CORRUPT"];

    #[test]
    fn the_errors_of_a_member_show_whether_it_accepts_writes() {
        let ours = freeze::member(ClusterId(1), "s", 1);
        let [no_space, corrupt] = FROZEN.map(|kind| format!("memberID:{} alarm:{kind} ", ours.0));
        let damage = "memberID:7  alarm:CORRUPT".to_owned();
        for (errors, is_stopped) in [
            (vec![no_space.clone(), corrupt.clone()], [true, true]),
            (vec![corrupt], [false, true]),
            (
                vec![no_space, "etcdserver: no leader".to_owned()],
                [false, false],
            ),
            (vec![damage], [true, true]),
            (vec![], [false, false]),
        ] {
            let found = ["3.5.36", "3.6.17"].map(|it| !stopped_by_errors(&errors, it).is_empty());
            assert_eq!(found, is_stopped, "{errors:?}");
        }
    }

    fn response(
        index: u64,
        member: MemberId,
        alarms: &[&str],
    ) -> (String, Result<MemberResponse, String>) {
        let errors = alarms
            .iter()
            .map(|alarm| format!("memberID:{} alarm:{alarm} ", member.0));
        let status = Status {
            cluster: ClusterId(1),
            index: RaftIndex(index),
            revision: 1,
            version: String::new(),
            database_bytes: 0,
            frozen_by: stopped_by_errors(&errors.collect::<Vec<_>>(), "3.5.36"),
        };
        let response = MemberResponse {
            status: Some(status),
            has_quorum: false,
        };
        (String::new(), Ok(response))
    }

    #[test]
    fn member_with_highest_index_decides_whether_primary_is_frozen() {
        let [ours, other] = [1, 2].map(|random| freeze::member(ClusterId(1), "s", random));
        let by = |members: &[_]| {
            let members = members.to_vec();
            PrimaryStatus { members }.is_frozen_by(ours)
        };
        assert!(by(&[response(5, ours, &FROZEN)]));
        assert!(by(&[response(5, ours, &FROZEN), response(4, ours, &[])]));
        assert!(!by(&[response(5, ours, &FROZEN), response(6, ours, &[])]));
        assert!(
            !by(&[response(5, ours, &FROZEN[..1])]),
            "it accepts deletes"
        );
        assert!(!by(&[response(5, other, &FROZEN)]));
        let members = vec![response(5, ours, &FROZEN)];
        let primary = PrimaryStatus { members };
        assert!(!primary.is_frozen_for_another(|by| freeze::is_for(by, ClusterId(1), "s")));
        assert!(primary.is_frozen_for_another(|by| freeze::is_for(by, ClusterId(2), "s")));
        assert!(!by(&[]));
    }
}
