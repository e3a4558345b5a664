//! The options of `switch --back`, as the command line passes them in. Pure.

use std::path::PathBuf;

use crate::command::switchover::Clusters;
use crate::config::ClusterConfig;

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
}

impl RejoinOptions {
    /// Wraps either cluster as the standby of a `Clusters`, to reuse its login and record helpers.
    pub(super) fn as_standby(&self, cluster: &ClusterConfig) -> Clusters {
        Clusters::of_standby(cluster.clone(), self.stream.clone())
    }
}
