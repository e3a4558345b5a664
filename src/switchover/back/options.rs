//! Which clusters are meant. Pure.

use std::path::PathBuf;

use crate::config::Client;
use crate::switchover::{Clusters, Remains};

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
        Clusters {
            standby: cluster.clone(),
            stream: self.stream.clone(),
            primary: None,
            remains: Remains::default(),
            force: false,
        }
    }
}
