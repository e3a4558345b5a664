//! The second phase of `attach`: adds the learner to the primary, and verifies that the members
//! connect to it.

use etcd_syncer_base::etcd::ids::{MemberId, as_text};
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::Escape as _;
use etcd_syncer_net::client::Cluster;
use etcd_syncer_net::peer::member_lookup::Lookup;
use etcd_syncer_source::raft::find_own_learner;
use tokio::time::Instant;

use super::{AttachOptions, PrimaryMembers, TestListener};

#[derive(Clone, Debug, serde::Serialize)]
pub(super) struct Added {
    #[serde(serialize_with = "as_text")]
    pub(super) member: MemberId,
    pub(super) urls: Vec<String>,
    /// The names of the voters that did not connect to the learner.
    pub(super) unreached_by: Vec<String>,
}

impl AttachOptions {
    /// Adds the learner to the primary, and waits a few seconds for the members to connect.
    ///
    /// # Errors
    /// If the primary rejects the request, or its outcome cannot be determined.
    pub(super) async fn add(
        &self,
        primary: &PrimaryMembers,
        cluster: &Cluster,
        listener: Option<&TestListener>,
    ) -> Result<Added, Fatal> {
        let urls = self.peers.learner_urls.clone();
        let since = Instant::now();
        let member = self.add_with(cluster, &urls).await?;
        let unreached = match listener {
            Some(listener) => listener.wait_for(&primary.voters, since).await,
            None => Vec::new(),
        };
        let unreached_by = unreached.iter().map(|voter| voter.member.name.escaped()).collect();
        Ok(Added { member, urls, unreached_by })
    }

    pub(super) async fn add_with(
        &self,
        primary: &Cluster,
        urls: &[String],
    ) -> Result<MemberId, Fatal> {
        let member = match primary.add_learner(urls).await {
            Ok(None) => self.find_learner().await,
            Ok(member) => member,
            // The response may have been lost although the learner was added.
            Err(fatal) => Some(self.find_learner().await.ok_or(fatal)?),
        };
        member.ok_or_else(|| fatal![Cause::Failed, "the primary does not list the new learner"])
    }

    /// The id of the learner that has this instance's advertised URL, if the primary lists one.
    async fn find_learner(&self) -> Option<MemberId> {
        match find_own_learner(&self.peers).await {
            Ok(Lookup::Found(found)) => Some(found.identity.us),
            Ok(Lookup::NotListed { .. }) | Err(_) => None,
        }
    }
}
