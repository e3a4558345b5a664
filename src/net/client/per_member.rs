//! Queries each member of a cluster separately, for example to compare the primary's index and
//! revision with the standby's.
//!
//! A login adds an entry to the cluster's raft log, so the client logs in only when the cluster
//! requires it, and reuses the token.

use std::time::Duration;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{ClusterId, LeaseId, MemberId, RaftIndex, Revision};
use etcd_syncer_base::text::Message;
use futures_util::future::{BoxFuture, join_all};
use itertools::Itertools as _;

use super::{Cluster, ClusterOptions, Failure, MemberStatus, Role};
use crate::client::auth_session::AuthSession;

/// A member's status, read twice in a row because etcd does not sample its indexes and its revision
/// atomically.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StatusReading {
    pub member: MemberId,
    pub first: StatusSample,
    pub second: StatusSample,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StatusSample {
    pub committed: RaftIndex,
    pub applied: RaftIndex,
    pub revision: Revision,
}

/// Timeout of a request to one member.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// One client per endpoint. An endpoint may lead to several members: see [`Self::survey`].
#[derive(Debug)]
pub struct MemberClients(Vec<Cluster>);

impl MemberClients {
    /// See [`Cluster::rejected_password_warning`].
    pub fn rejected_password_warning(&self) -> Option<Message> {
        self.0.first()?.rejected_password_warning()
    }

    /// Creates clients that do not retry, and that work without a leader.
    pub fn new(endpoints: Vec<String>, session: &AuthSession) -> Self {
        let each = endpoints.into_iter().map(|endpoint| {
            let options = ClusterOptions {
                role: Role::PRIMARY,
                endpoints: vec![endpoint],
                timeout: REQUEST_TIMEOUT,
                retry_timeout: Duration::ZERO,
                needs_leader: false,
            };
            Cluster::new(options, session.clone())
        });
        Self(each.collect())
    }

    pub fn each(&self) -> impl Iterator<Item = &Cluster> {
        self.0.iter()
    }

    /// Returns the cluster id of each endpoint that responds within `patience`.
    pub fn clusters(&self, patience: Duration) -> BoxFuture<'_, Vec<(String, ClusterId)>> {
        Box::pin(async move {
            let asked = self.0.iter().map(|member| async move {
                let asked = tokio::time::timeout(patience, member.read_status_twice()).await;
                // The timeout may have cancelled the only attempt to use the password.
                if asked.is_err() && member.session().has_unused_password() {
                    member.session().forget_login();
                }
                let (cluster, _) = asked.ok()?.ok()?;
                Some((member.endpoint().to_owned(), cluster))
            });
            join_all(asked).await.into_iter().flatten().collect()
        })
    }

    /// Each endpoint with its status.
    pub fn statuses(&self) -> BoxFuture<'_, Vec<(String, Result<MemberStatus, Failure>)>> {
        let asked = self.0.iter().map(|member| async move {
            let status = member.try_status().await;
            let status = status.inspect_err(|_| member.switch_endpoint());
            (member.endpoint().to_owned(), status)
        });
        Box::pin(join_all(asked))
    }

    /// Reads the status of all endpoints concurrently. Omits endpoints that do not respond or that
    /// belong to another cluster.
    ///
    /// # Errors
    /// If no status could be read and a member denied the permission or rejected the login.
    pub fn read(&self, expected: ClusterId) -> BoxFuture<'_, Result<Vec<StatusReading>, Failure>> {
        Box::pin(async move {
            let asked = self.0.iter().map(|member| async move {
                let asked = tokio::time::timeout(REQUEST_TIMEOUT, member.read_status_twice());
                let endpoint = member.endpoint();
                match asked.await {
                    Ok(Ok((cluster, reading))) if cluster == expected => return Some(Ok(reading)),
                    Ok(Ok((cluster, _))) => {
                        tracing::warn!(
                            endpoint,
                            %cluster,
                            "an endpoint in --primary-endpoints belongs to another cluster"
                        );
                    }
                    Ok(Err(failure)) if failure.is_login_rejected() => {
                        member.switch_endpoint();
                        return Some(Err(failure));
                    }
                    Ok(Err(failure)) if failure.is_permission_denied() => {
                        return Some(Err(failure));
                    }
                    Ok(Err(failure)) => tracing::debug!(
                        endpoint,
                        %failure,
                        "cannot query the primary"
                    ),
                    Err(_) => tracing::debug!(endpoint, "the primary does not respond"),
                }
                // Reuse a connection only after a valid response.
                member.switch_endpoint();
                None
            });
            let results = join_all(asked).await.into_iter().flatten();
            let (readings, mut denials): (Vec<_>, Vec<_>) = results.partition_result();
            match denials.pop() {
                Some(denial) if readings.is_empty() => Err(denial),
                Some(_) | None => Ok(readings),
            }
        })
    }

    /// Reads the keys concurrently from the first endpoint that responds for all of them. A value
    /// is None if the key does not exist, and all are None if no endpoint responds.
    pub fn values<'a>(&'a self, keys: &'a [Bytes]) -> BoxFuture<'a, Vec<Option<Bytes>>> {
        Box::pin(async move {
            let found = self.first_response(|member| async move {
                let responses = join_all(keys.iter().map(|key| member.read(key))).await;
                responses.into_iter().map_ok(|stored| stored.map(|stored| stored.value)).collect()
            });
            found.await.unwrap_or_else(|_| vec![None; keys.len()])
        })
    }

    /// Returns a lease's granted TTL in seconds, from the first endpoint that responds; None if the
    /// lease does not exist.
    pub async fn granted_ttl(&self, lease: LeaseId) -> Result<Option<i64>, Failure> {
        let found =
            self.first_response(|member| async move { member.describe_leases(&[lease]).await });
        Ok(found.await?.into_iter().flatten().next().map(|lease| lease.ttl))
    }

    /// Returns an upper bound for the index of every entry that was committed before the call.
    pub async fn committed(&self) -> Result<RaftIndex, Failure> {
        self.first_response(|member| async move {
            // etcd lets the member catch up before it denies a read, but sends no header then.
            let status = match member.catch_up(b"-").await {
                Err(failure) if failure.is_permission_denied() => member.try_status().await?,
                caught_up => member.status_of(caught_up?.member).await?,
            };
            Ok(status.committed)
        })
        .await
    }

    /// Tries the endpoints in order and returns the first response, or the last failure.
    pub async fn first_response<'a, T, F: Future<Output = Result<T, Failure>>>(
        &'a self,
        ask: impl Fn(&'a Cluster) -> F,
    ) -> Result<T, Failure> {
        let mut last = Failure::Unknown("no endpoint".into());
        for member in &self.0 {
            match ask(member).await {
                Ok(answer) => return Ok(answer),
                Err(failure) => {
                    member.switch_endpoint();
                    last = failure;
                }
            }
        }
        Err(last)
    }

    /// True if etcdctl needs a password, according to the first member that responds.
    pub fn requires_password(&self) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            for member in &self.0 {
                let Ok(connection) = member.connection_without_login().await else {
                    continue;
                };
                let mut client = connection.client.kv_client();
                match member.attempt(client.get("-", None)).await {
                    Ok(_) => return member.session().has_token(),
                    Err(failure) if failure.requires_login() || failure.is_permission_denied() => {
                        return true;
                    }
                    Err(_) => {}
                }
            }
            false
        })
    }
}

impl Cluster {
    async fn read_status_twice(&self) -> Result<(ClusterId, StatusReading), Failure> {
        let first = self.try_status().await?;
        let second = self.status_of(first.member).await?;
        let reading = StatusReading {
            member: first.member,
            first: StatusSample::of(&first),
            second: StatusSample::of(&second),
        };
        Ok((first.cluster, reading))
    }
}

impl StatusSample {
    fn of(status: &MemberStatus) -> Self {
        Self { committed: status.committed, applied: status.applied, revision: status.revision }
    }
}
