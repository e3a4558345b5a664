//! Which clusters are meant. Pure.

use std::path::PathBuf;

use crate::config::Client;
use crate::switchover::Clusters;

/// The two clusters, named by their new roles.
#[derive(Clone, Debug)]
pub struct RejoinOptions {
    /// The old primary.
    pub standby: Client,
    /// The cluster that took its place.
    pub primary: Client,
    pub stream: String,
    /// Folder for their databases.
    pub folder: PathBuf,
}

impl RejoinOptions {
    /// One of the two, as other verbs see a standby.
    pub(super) fn of(&self, cluster: &Client) -> Clusters {
        Clusters::of_standby(cluster.clone(), self.stream.clone())
    }
}
