//! Chooses a reachable member for a snapshot or a watch, preferably a follower. Requests that
//! member's snapshot through the client API, and checks that it comes from the recorded cluster.
//! IO.

use std::collections::BTreeSet;
use std::fs::File;

use etcd_syncer_base::etcd::ids::{ClusterId, MemberId, Revision};
use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_net::client::{Cluster, MemberClients};
use futures_util::future::join_all;

use super::take_snapshot::{Applied, SnapshotMember, Snapshots, Voters};
use crate::range::Head;

/// Implements [`Snapshots`] for a real cluster.
pub struct LivePrimary {
    /// Creates a client with the primary's current endpoints.
    pub connect: Box<dyn Fn() -> Cluster + Send + Sync>,
    pub identity: Identity,
}

/// The evidence that a member belongs to the cluster that is recorded.
#[derive(Clone, Copy, Debug)]
pub enum Identity {
    Learner(MemberId),
    Cluster(ClusterId),
}

struct LiveMember {
    client: Cluster,
    identity: Identity,
}

#[async_trait::async_trait]
impl Snapshots for LivePrimary {
    async fn choose_member(&self, attempt: usize) -> Result<Box<dyn SnapshotMember>, Fatal> {
        Ok(Box::new(LiveMember {
            client: choose_member(&(self.connect)(), attempt).await?,
            identity: self.identity,
        }))
    }

    async fn voters(&self, cluster: ClusterId) -> Option<Voters> {
        let primary = (self.connect)();
        let members = MemberClients::new(primary.endpoints().to_vec(), primary.session());
        let survey = members.survey_identities().await;
        // The list of voters may be that of any cluster which responds.
        if survey.values().any(|responder| responder.cluster != cluster) {
            return None;
        }
        let all = BTreeSet::from_iter(survey.voters?.iter().map(|voter| voter.id));
        let reachable = survey.responses.into_keys().filter(|id| all.contains(id)).collect();
        Some(Voters { all, reachable })
    }
}

impl Head {
    /// Reads the cluster's current position. A linearizable read comes first, so that the member's
    /// index covers every acknowledged write.
    pub async fn read(cluster: &Cluster) -> Result<Self, Fatal> {
        let failed = |failure| cluster.fatal("read", &failure);
        cluster.find_reachable_endpoint().await.map_err(failed)?;
        let status = cluster.try_status().await.map_err(failed)?;
        Ok(Self { cluster: status.cluster, index: status.committed, revision: status.revision })
    }
}

struct Candidate {
    member: Cluster,
    is_leader: bool,
}

/// Returns a member that may send a snapshot or serve a watch. Followers come first, to spare the
/// leader. Successive attempts try each member in turn.
pub async fn choose_member(primary: &Cluster, attempt: usize) -> Result<Cluster, Fatal> {
    let members = primary.endpoints().iter().map(|url| async {
        let member = primary.member(url).require_reachable().await?;
        let is_leader = member.status().await?.is_leader();
        Ok::<_, Fatal>(Candidate { member, is_leader })
    });
    let mut members = join_all(members).await;
    members.sort_by_key(|candidate| match candidate {
        Ok(follower) if !follower.is_leader => 0,
        Ok(_leader) => 1,
        Err(_unreachable) => 2,
    });
    let reachable = members.iter().flatten().count();
    let member = members.swap_remove(attempt % reachable.max(1))?.member;
    match member.root_denial().await {
        Some(denial) => Err(member.fatal("take a snapshot of", &denial)),
        None => Ok(member),
    }
}

#[async_trait::async_trait]
impl SnapshotMember for LiveMember {
    async fn applied(&self) -> Result<Applied, Fatal> {
        // The read is linearizable, so the member has applied everything that the archive has.
        self.client.revision().await?;
        let status = self.client.status().await?;
        Ok(Applied {
            member: status.member,
            index: status.applied,
            revision: Revision(self.client.revision().await?),
            database_bytes: status.database_bytes,
        })
    }

    async fn save(&self, file: File) -> Result<(), Fatal> {
        self.client.save(file).await?;
        let mismatch = match self.identity {
            Identity::Learner(learner) => {
                let members = self.client.member_list().await?;
                let is_missing = !members.iter().any(|member| member.id == learner);
                is_missing.then_some("does not have this learner")
            }
            Identity::Cluster(cluster) => {
                let found = self.client.status().await?.cluster;
                (found != cluster).then_some("is not the one that is watched")
            }
        };
        if let Some(mismatch) = mismatch {
            let text = format!("the cluster at {} {mismatch}", self.client.endpoint());
            return Err(Fatal::new(Cause::ClusterMismatch, text));
        }
        Ok(())
    }
}
