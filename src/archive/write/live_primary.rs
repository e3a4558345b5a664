//! Takes snapshots through the primary's client API. IO.

use std::fs::File;

use futures_util::future::join_all;

use super::fetch_base::{Applied, SnapshotMember, Snapshots};
use crate::client::Cluster;
use crate::etcd::ids::{MemberId, RaftIndex, Revision};
use crate::exit::{Cause, Fatal};

pub struct LivePrimary {
    /// Creates a client with the primary's current endpoints.
    pub connect: Box<dyn Fn() -> Cluster + Send + Sync>,
    pub learner: MemberId,
}

struct LiveMember {
    client: Cluster,
    learner: MemberId,
}

#[async_trait::async_trait]
impl Snapshots for LivePrimary {
    async fn choose_member(&self, attempt: usize) -> Result<Box<dyn SnapshotMember>, Fatal> {
        Ok(Box::new(LiveMember {
            client: choose_member(&(self.connect)(), attempt).await?,
            learner: self.learner,
        }))
    }
}

/// A member that may send a snapshot: a follower if there is one, to spare the leader. Successive
/// attempts try each member in turn.
async fn choose_member(primary: &Cluster, attempt: usize) -> Result<Cluster, Fatal> {
    let members = primary.endpoints().iter().map(|url| async {
        let member = primary.member(url).require_reachable().await?;
        let status = member.status().await?;
        let is_leader = status
            .header()
            .is_some_and(|it| it.member_id() == status.leader());
        Ok::<_, Fatal>((is_leader, member))
    });
    let mut members = join_all(members).await;
    members.sort_by_key(|it| it.as_ref().map_or(2, |it| u8::from(it.0)));
    let reachable = members.iter().flatten().count();
    let (_, member) = members.swap_remove(attempt % reachable.max(1))?;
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
            index: RaftIndex(status.raft_applied_index()),
            revision: Revision(self.client.revision().await?),
            database_bytes: status.db_size().unsigned_abs(),
        })
    }

    async fn save(&self, file: File) -> Result<(), Fatal> {
        self.client.save(file).await?;
        let members = self.client.member_list().await?;
        if !members.iter().any(|member| member.id == self.learner) {
            let endpoint = self.client.endpoint();
            let text = format!("the cluster at {endpoint} does not have this learner");
            return Err(Fatal::new(Cause::ClusterMismatch, text));
        }
        Ok(())
    }
}
