//! Membership changes and leadership transfer for a test `Cluster`.

use std::time::Duration;

use anyhow::{Context, Result};
use etcd_client::{Error, MemberAddOptions};
use tonic::Code;

use super::cluster::Cluster;
use super::member::{Member, READY_WITHIN};
use super::poll::{Fatal, eventually};

/// etcd rejects membership changes until all members have been connected for 5 seconds.
const CHANGE_WITHIN: Duration = Duration::from_secs(20);

impl Cluster {
    /// The raft member id of member `i`.
    pub fn member_id(&self, i: usize) -> Result<u64> {
        let id = self.member(i)?.id;
        id.with_context(|| format!("the id of member {i} is not known"))
    }

    /// The cluster's member list, including learners and unstarted members.
    pub async fn member_list(&self) -> Result<Vec<etcd_client::Member>> {
        let list = self.client().await?.member_list().await;
        Ok(list.context("cannot list the members")?.members().to_vec())
    }

    /// Adds a learner with `peer_url`, which may be a comma-separated list, and returns its member
    /// id. Starts no process.
    ///
    /// Retries for 20 seconds: a cluster of several members rejects the request for 5 seconds after
    /// a start or an outage, if it runs with etcd's reconfiguration check.
    pub async fn add_learner(&self, peer_url: &str) -> Result<u64> {
        self.add(peer_url, MemberAddOptions::new().with_is_learner())
            .await
            .with_context(|| format!("cannot add the learner {peer_url}"))
    }

    /// Adds and starts a voting member of the oldest member's version, waits until it is ready, and
    /// returns its index.
    pub async fn add_member(&mut self) -> Result<usize> {
        let index = self.join(MemberAddOptions::new()).await?;
        self.remember_access(true)?;
        self.member_mut(index)?.wait_ready(READY_WITHIN).await?;
        Ok(index)
    }

    /// Adds and starts a real etcd as a learner. Does not wait for it, because a learner rejects
    /// most requests.
    pub async fn add_etcd_learner(&mut self) -> Result<()> {
        let joining = self.join(MemberAddOptions::new().with_is_learner());
        joining.await.map(drop)
    }

    async fn join(&mut self, options: MemberAddOptions) -> Result<usize> {
        let first = self.oldest()?;
        let index = self.size();
        let name = format!("m{index}");
        let member = Member::new(&name, first.version, &first.binaries, self.directory.path())?;
        let mut member = member.set_up(&self.flags, self.security())?;
        let id = self
            .add(&member.peer_url(), options)
            .await
            .with_context(|| format!("cannot add member {name}"))?;
        let mut initial = vec![member.initial()];
        for other in self.member_list().await? {
            // An unstarted member has no name yet.
            if other.id() != id && !other.name().is_empty() {
                let urls = other.peer_urls().iter();
                initial.extend(urls.map(|url| format!("{}={url}", other.name())));
            } else if other.id() != id {
                let urls = other.peer_urls().iter();
                initial.extend(urls.map(|url| format!("other-{:x}={url}", other.id())));
            }
        }
        member.spawn(&self.flags, &initial.join(","), "existing")?;
        self.members.push(member);
        Ok(index)
    }

    async fn add(&self, peer_url: &str, options: MemberAddOptions) -> Result<u64> {
        let mut client = self.client().await?;
        eventually("the cluster accepts a member", CHANGE_WITHIN, async || {
            let response = client
                .member_add(peer_url.split(',').collect::<Vec<_>>(), Some(options.clone()))
                .await?;
            let member = response.member().context("the response has no member")?;
            Ok(member.id())
        })
        .await
    }

    /// Removes the learner or voter with this raft id, retrying for 20 seconds. If the member is
    /// one of this cluster's etcd processes, kills it.
    pub async fn remove_member(&mut self, id: u64) -> Result<()> {
        let mut client = self.client().await?;
        let mut attempts = 0;
        eventually("the cluster removes a member", CHANGE_WITHIN, async || {
            attempts += 1;
            match client.member_remove(id).await {
                // The response to an earlier attempt was lost.
                Err(Error::GRpcStatus(status))
                    if status.code() == Code::NotFound && attempts > 1 =>
                {
                    Ok(())
                }
                Err(Error::GRpcStatus(status)) if status.code() == Code::NotFound => {
                    Err(Fatal::because(&status.into()))
                }
                response => Ok(response.map(drop)?),
            }
        })
        .await
        .with_context(|| format!("cannot remove member {id:x}"))?;
        for member in &mut self.members {
            if member.id == Some(id) {
                member.removed = true;
                member.kill()?;
            }
        }
        Ok(())
    }

    /// Promotes the learner with this raft id to a voter. Retries for 20 seconds, because etcd
    /// rejects the request until the learner has caught up with the leader.
    pub async fn promote(&self, id: u64) -> Result<()> {
        let mut client = self.client().await?;
        eventually("the learner is promoted", CHANGE_WITHIN, async || {
            client.member_promote(id).await?;
            Ok(())
        })
        .await
        .with_context(|| format!("cannot promote member {id:x}"))
    }

    /// Transfers leadership to member `i` and waits up to 20 seconds for the result.
    pub async fn move_leader(&mut self, i: usize) -> Result<()> {
        let id = self.member_id(i)?;
        eventually("the leadership moves", CHANGE_WITHIN, async || {
            let leader = self.leader().await?;
            if leader == i {
                return Ok(());
            }
            // Only the leader accepts this request.
            self.client_of(leader).await?.move_leader(id).await?;
            let now = self.leader().await?;
            anyhow::ensure!(now == i, "the leader is member {now}");
            Ok(())
        })
        .await
        .with_context(|| format!("cannot make member {i} the leader"))
    }
}
