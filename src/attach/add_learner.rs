//! The second phase of `attach`: adds the learner to the primary, and verifies that the members
//! connect to it.

use etcd_syncer_base::etcd::ids::{MemberId, as_text};
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::Escape as _;
use etcd_syncer_net::client::Cluster;
use etcd_syncer_net::peer::member_lookup::Lookup;
use etcd_syncer_source::raft::find_own_learner;
use tokio::time::Instant;

use super::{AttachOptions, Preflight};

#[derive(Clone, Debug, serde::Serialize)]
pub struct Added {
    #[serde(serialize_with = "as_text")]
    pub member: MemberId,
    pub urls: Vec<String>,
    /// The names of the voters that did not connect to the learner.
    pub unreached_by: Vec<String>,
}

impl AttachOptions {
    /// The learner's peer URLs: those of this instance and of all other instances of the stream.
    pub fn learner_urls(&self) -> &[String] {
        &self.peers.learner_urls
    }

    /// Adds the learner to the primary, and waits a few seconds for the members to connect.
    ///
    /// # Errors
    /// If the primary rejects the request, or its outcome cannot be determined.
    pub async fn add(&self, preflight: &Preflight) -> Result<Added, Fatal> {
        let (Some(primary), Some(connection)) = (&preflight.primary, &preflight.connection) else {
            return Err(fatal![
                Cause::Failed,
                "cannot add a learner: no client connection to the primary"
            ]);
        };
        let urls = self.learner_urls();
        let since = Instant::now();
        let member = self.add_with(&connection.cluster, urls).await?;
        let voters: Vec<MemberId> = primary.voters.iter().map(|voter| voter.member.id).collect();
        let missing = match &preflight.listener {
            Some(listener) => listener.wait_for(&voters, since).await,
            None => Vec::new(),
        };
        let unreached = primary
            .voters
            .iter()
            .map(|voter| &voter.member)
            .filter(|member| missing.contains(&member.id));
        Ok(Added {
            member,
            urls: urls.to_vec(),
            unreached_by: unreached.map(|member| member.name.escaped()).collect(),
        })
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

    /// Removes the learner that `add` has added.
    pub async fn remove_added(&self, preflight: &Preflight, added: &Added) -> Result<(), Fatal> {
        let Some(connection) = &preflight.connection else {
            return Ok(());
        };
        connection.cluster.remove_member(added.member).await
    }
}
