//! The options of `switch --back`, as the command line passes them in.

use std::path::PathBuf;

use crate::archive::Clock;
use crate::command::sites::Surveyor;
use crate::command::switchover::Clusters;
use crate::config::ClusterConfig;
use crate::exit::{Cause, Fatal};
use crate::pipeline::scope::Prefixes;
use crate::roles::Survey;
use crate::status::{StoredState, stored_streams};
use crate::text::message;

/// The two clusters, named by their new roles.
#[derive(Clone, Debug)]
pub struct RejoinOptions {
    /// The old primary.
    pub standby: ClusterConfig,
    /// The cluster that replaced the old primary.
    pub primary: ClusterConfig,
    pub stream: String,
    /// The directory for the database snapshots of both clusters.
    pub dir: PathBuf,
    /// Continue although clients renew leases on the old primary.
    pub force: bool,
    /// The keys to replicate, if the new primary has no record of them.
    pub scope: Prefixes,
    pub clock: Clock,
    /// The login for the old primary, while that lacks the user of `standby`.
    pub(super) admin: Option<ClusterConfig>,
}

impl RejoinOptions {
    #[must_use]
    pub fn new(
        standby: ClusterConfig,
        primary: ClusterConfig,
        stream: String,
        dir: PathBuf,
    ) -> Self {
        Self {
            standby,
            primary,
            stream,
            dir,
            force: false,
            scope: Prefixes::default(),
            clock: Clock::system(),
            admin: None,
        }
    }

    /// The options for each stream that was moved from the old primary to the new one.
    pub(super) async fn of_all_streams(&self) -> Result<Vec<Self>, Fatal> {
        let (_, old) = self.old_primary().standby().await?;
        let (new, new_id) = self.as_standby(&self.primary).standby().await?;
        let mut stored = stored_streams(new.cluster()).await?;
        stored.retain(|it| {
            let primary = it.checkpoint.as_ref().map(|it| &it.primary_cluster_id);
            let is_moved = matches!(it.state, StoredState::Promoted | StoredState::Promoting);
            is_moved && primary == Some(&old.to_string())
        });
        if stored.is_empty() {
            let message = message![
                "cluster {new_id} has no record of replacing {old}",
                hint = "pass the old primary as --standby-endpoints, and the cluster that clients \
                        use now as --primary-endpoints"
            ];
            return Err(Fatal::new(Cause::Failed, message));
        }
        let options = stored.into_iter().map(|it| Self {
            stream: it.name,
            ..self.clone()
        });
        Ok(options.collect())
    }

    /// From the new primary to the old one.
    pub(in crate::command::switchover) async fn survey(&self) -> Survey {
        let old = self.admin.as_ref().unwrap_or(&self.standby);
        Surveyor::new(Some(&self.primary), old, &self.stream)
            .read()
            .await
    }

    /// The old primary, with a login that works before the rejoin.
    pub(super) fn old_primary(&self) -> Clusters {
        self.as_standby(self.admin.as_ref().unwrap_or(&self.standby))
    }

    /// Wraps either cluster as the standby of a `Clusters`, to reuse its login and record helpers.
    pub(super) fn as_standby(&self, cluster: &ClusterConfig) -> Clusters {
        Clusters::of_standby(cluster.clone(), self.stream.clone())
    }
}
