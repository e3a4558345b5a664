//! The options of `rejoin`, as the command line passes them in.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::time::Clock;
use etcd_syncer_command::safety::{CopyPath, Subject, Target};
use etcd_syncer_command::sites::Surveyor;
use etcd_syncer_config::{ClusterConfig, Config, UncheckedAuth};
use etcd_syncer_model::pipeline::scope::Prefixes;
use etcd_syncer_roles::Survey;

use super::learner::Learner;
use crate::Clusters;
use crate::preflight::remaining_writers::default_quiet_period;
use crate::steps::borrowed_login::BorrowedLogin;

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
    /// Continue although clients still use the old primary.
    pub force: bool,
    pub unchecked_auth: UncheckedAuth,
    /// How long the old primary must have rejected no write.
    pub quiet_period: Duration,
    /// The keys to replicate, if the new primary has no record of them.
    pub scope: Prefixes,
    pub clock: Clock,
    /// `None` if the source needs no learner.
    pub learner: Option<Arc<dyn Learner>>,
    /// The configuration of the stream that the rejoin starts, for the safety checks.
    pub config: Option<Box<Config>>,
    /// The login for the old primary, while that lacks the user of `standby`.
    pub(super) borrowed_login: Option<Box<BorrowedLogin>>,
}

impl RejoinOptions {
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
            unchecked_auth: UncheckedAuth::default(),
            quiet_period: default_quiet_period(),
            scope: Prefixes::default(),
            clock: Clock::system(),
            learner: None,
            config: None,
            borrowed_login: None,
        }
    }

    /// Reads both clusters' records, with the new primary as the source.
    pub(super) async fn survey(&self) -> Survey {
        let old = self.old_primary_config();
        Surveyor::new(Some(&self.primary), old, &self.stream).read().await
    }

    pub(super) async fn check_safety(&self) -> Result<(), Fatal> {
        let Some(config) = &self.config else {
            return Ok(());
        };
        // Either cluster may accept only the user that its promotion has created.
        let new_login = self.as_standby(&self.primary).connect_standby().await?;
        let old_login = self.old_primary().connect_standby().await?;
        let subject = Subject {
            primary: Some(&new_login.config),
            target: Target::Standby(&old_login.config),
            ..Subject::of(CopyPath::Rejoin, config)
        };
        subject.require().await
    }

    /// The old primary, with a login that works before the rejoin.
    pub(super) fn old_primary(&self) -> Clusters {
        self.as_standby(self.old_primary_config())
    }

    fn old_primary_config(&self) -> &ClusterConfig {
        self.borrowed_login.as_ref().map_or(&self.standby, |login| &login.admin)
    }

    /// Wraps either cluster as the standby of a `Clusters`, to reuse its login and record helpers.
    pub(super) fn as_standby(&self, cluster: &ClusterConfig) -> Clusters {
        Clusters::of_standby(cluster.clone(), self.stream.clone())
    }
}
