//! Administrative requests: status, alarms, membership changes and `HashKV`.

use std::time::Duration;

use etcd_client::{
    AlarmAction, AlarmOptions, AlarmType, HashKvResponse, MemberAddOptions, MemberListResponse,
    StatusResponse,
};
use etcd_syncer_base::etcd::ids::{MemberId, RaftIndex};
use etcd_syncer_base::etcd::member::Member;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::message;
use futures_util::future::{self, BoxFuture};

use super::KnownError;
use super::{Cluster, Failure, MemberStatus, RetryTimer};
use crate::client::auth_session::Connection;

/// With a random choice among five members, this many requests miss one in under 0.1 % of cases.
const REQUESTS_PER_MEMBER_MAX: usize = 32;
/// Hashing a database of 8 GB takes about a minute.
const HASH_KV_TIMEOUT: Duration = Duration::from_secs(600);

/// etcd adds a member only after all members have been connected for 5 s.
const HEALTHY_WITHIN: Duration = Duration::from_secs(10);

impl Cluster {
    /// Returns the status of the member at the current endpoint.
    pub async fn status(&self) -> Result<MemberStatus, Fatal> {
        let response = self.call_with_retry(request_status).await;
        let status = response.and_then(|response| MemberStatus::of(&response));
        status.map_err(|failure| self.fatal("query the status of", &failure))
    }

    /// Like `status`, but makes one attempt and returns the `Failure`.
    pub async fn try_status(&self) -> Result<MemberStatus, Failure> {
        MemberStatus::of(&self.call(request_status).await?)
    }

    /// Repeats the request for a status until `member` responds to it.
    pub fn status_of(&self, member: MemberId) -> BoxFuture<'_, Result<MemberStatus, Failure>> {
        Box::pin(async move {
            for _ in 0..REQUESTS_PER_MEMBER_MAX {
                let status = self.try_status().await?;
                if status.member == member {
                    return Ok(status);
                }
            }
            let endpoint = self.endpoint();
            let why = message!["member {member} no longer responds at {endpoint}"];
            Err(Failure::Unknown(why))
        })
    }

    /// Returns the commit index of the member at the current endpoint.
    pub async fn index(&self) -> Result<RaftIndex, Fatal> {
        Ok(self.status().await?.committed)
    }

    /// Switches to the leader's endpoint, if it is among the configured ones. The leader serves
    /// lease requests without forwarding them.
    pub(super) fn switch_to_leader(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if self.endpoints().len() < 2 {
                return;
            }
            let asked = self.endpoints().iter().map(|endpoint| async move {
                let status = self.member(endpoint).try_status().await.ok()?;
                status.is_leader().then_some(endpoint)
            });
            let answers = future::join_all(asked).await;
            if let Some(leader) = answers.into_iter().flatten().next() {
                self.switch_to(leader);
            }
        })
    }

    /// Lists the active alarms, each as a member id and an alarm type.
    pub async fn alarms(&self) -> Result<Vec<(MemberId, AlarmType)>, Fatal> {
        self.alarms_tagged_with(MemberId(0)).await
    }

    /// Like `alarms`, but returns the `Failure`, for a caller that retries.
    pub async fn try_alarms(&self) -> Result<Vec<(MemberId, AlarmType)>, Failure> {
        self.alarm(AlarmAction::Get, MemberId(0), AlarmType::None).await
    }

    /// Like `alarms`, with `member` in the request. etcd passes every alarm request through raft,
    /// so this leaves a log entry that carries the member id.
    pub async fn alarms_tagged_with(
        &self,
        member: MemberId,
    ) -> Result<Vec<(MemberId, AlarmType)>, Fatal> {
        let asked = self.alarm(AlarmAction::Get, member, AlarmType::None).await;
        asked.map_err(|failure| self.fatal("list the alarms of", &failure))
    }

    /// Raises or disarms these alarms of `member`, in order.
    pub async fn set_alarms(
        &self,
        action: AlarmAction,
        member: MemberId,
        kinds: [AlarmType; 2],
    ) -> Result<(), Fatal> {
        for kind in kinds {
            let set = self.alarm(action, member, kind).await;
            set.map_err(|failure| self.fatal("set the alarms of", &failure))?;
        }
        Ok(())
    }

    /// Returns the alarms that the request has listed or changed.
    pub async fn alarm(
        &self,
        action: AlarmAction,
        member: MemberId,
        kind: AlarmType,
    ) -> Result<Vec<(MemberId, AlarmType)>, Failure> {
        let asked = self.call_with_retry(|to| async move {
            let mut options = AlarmOptions::new();
            options.with_member(member.0);
            let mut client = to.client.maintenance_client();
            client.alarm(action, kind, Some(options)).await
        });
        let answer = asked.await?;
        let alarms = answer.alarms().iter();
        Ok(alarms.map(|alarm| (MemberId(alarm.member_id()), alarm.alarm())).collect())
    }

    /// Lists the members, sorted by id.
    pub fn member_list(&self) -> BoxFuture<'_, Result<Vec<Member>, Fatal>> {
        Box::pin(async move {
            let listed = self.try_member_list().await.and_then(|members| {
                let endpoint = self.endpoint();
                members.ok_or(Failure::Refused(message![
                    "{endpoint} is etcd's grpc-proxy, which lists only itself",
                    hint = "use the client URLs of the members, or of a TCP load balancer"
                ]))
            });
            listed.map_err(|failure| self.fatal("list the members of", &failure))
        })
    }

    /// Like `member_list`. `None` from grpc-proxy, which by default lists proxies, and sends no
    /// header.
    pub fn try_member_list(&self) -> BoxFuture<'_, Result<Option<Vec<Member>>, Failure>> {
        Box::pin(async move {
            let listed = self.call_with_retry(request_members).await?;
            let members = listed.members().iter().map(|member| Member {
                id: MemberId(member.id()),
                peer_urls: member.peer_urls().to_vec(),
                name: member.name().to_owned(),
                client_urls: member.client_urls().to_vec(),
                is_learner: member.is_learner(),
            });
            let mut members: Vec<Member> = members.collect();
            members.sort_by_key(|member| member.id);
            Ok(listed.header().map(|_| members))
        })
    }

    /// Adds a learner with these peer URLs, and returns its id if the response has one. Not
    /// retried: after a lost response the result is an error, although the learner may have been
    /// added.
    pub async fn add_learner(&self, urls: &[String]) -> Result<Option<MemberId>, Fatal> {
        let mut retry = RetryTimer::new(HEALTHY_WITHIN);
        let added = loop {
            let adding = self.call(|to| async move {
                let mut client = to.client.cluster_client();
                let options = MemberAddOptions::new().with_is_learner();
                client.member_add(urls, Some(options)).await
            });
            match adding.await {
                Err(failure)
                    if failure.is(KnownError::UNHEALTHY)
                        && retry.wait_for_retry("a healthy primary", &failure).await => {}
                added => break added,
            }
        };
        let added = added.map_err(|failure| self.fatal("add a learner to", &failure))?;
        Ok(added.member().map(|member| MemberId(member.id())))
    }

    /// On some etcd versions this makes a learner a voter: see `update_keeps_learner`.
    pub async fn set_peer_urls(&self, member: MemberId, urls: &[String]) -> Result<(), Fatal> {
        let asked = self.call_with_retry(|to| async move {
            let mut client = to.client.cluster_client();
            client.member_update(member.0, urls).await
        });
        let updated = asked.await.map(drop);
        updated.map_err(|failure| self.fatal("update the learner of", &failure))
    }

    /// Removes a member. Succeeds if the member does not exist.
    pub async fn remove_member(&self, member: MemberId) -> Result<(), Fatal> {
        let asked = self.call(|to| async move {
            let mut client = to.client.cluster_client();
            client.member_remove(member.0).await
        });
        match asked.await {
            Ok(_) => Ok(()),
            Err(failure) if failure.is(KnownError::MEMBER_NOT_FOUND) => Ok(()),
            Err(failure) => Err(self.fatal("remove a member of", &failure)),
        }
    }

    /// Fails unless the user may change the membership, or auth is disabled. The check lists the
    /// users, which requires role root too.
    pub async fn require_root(&self) -> Result<(), Fatal> {
        let listed = self.try_listing_users().await;
        listed.map_err(|failure| self.fatal("list the users of", &failure))
    }

    /// The denial, if the user lacks role root. Adds no entry to the raft log, and reads no key:
    /// etcd checks the permission for a hash before it rejects the future revision.
    pub async fn root_denial(&self) -> Option<Failure> {
        let asked =
            self.call(|to| async move { to.client.maintenance_client().hash_kv(i64::MAX).await });
        asked.await.err().filter(Failure::is_access_denied)
    }

    /// Only role root may list the users.
    pub async fn try_listing_users(&self) -> Result<(), Failure> {
        let asked =
            self.call_with_retry(|to| async move { to.client.auth_client().user_list().await });
        asked.await.map(drop)
    }

    /// Runs `HashKV` on the member at the current endpoint: a hash of all keys and their history up
    /// to `revision`. The member's writes are blocked meanwhile.
    pub fn hash_kv(&self, revision: i64) -> BoxFuture<'_, Result<HashKvResponse, Fatal>> {
        Box::pin(async move {
            let failed = |failure: Failure| self.fatal("compute a digest of", &failure);
            let connection = self.connection().await;
            let connection = connection.map_err(failed)?;
            let mut client = connection.client.maintenance_client();
            let asked = tokio::time::timeout(HASH_KV_TIMEOUT, client.hash_kv(revision)).await;
            let answer = asked.map_err(|_| {
                failed(Failure::Unknown(message!["no response within {HASH_KV_TIMEOUT:?}"]))
            })?;
            answer.map_err(|error| failed(Failure::of(&error)))
        })
    }
}

async fn request_members(to: Connection) -> Result<MemberListResponse, etcd_client::Error> {
    to.client.cluster_client().member_list().await
}

async fn request_status(to: Connection) -> Result<StatusResponse, etcd_client::Error> {
    to.client.maintenance_client().status().await
}
