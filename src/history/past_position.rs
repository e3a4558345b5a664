//! Where a past state has come from. Pure.

use etcd_syncer_archive::read::Reached;
use etcd_syncer_base::etcd::ids::Revision;

#[derive(Clone, Debug, serde::Serialize)]
#[serde(untagged)]
pub enum PastPosition {
    Archive(Reached),
    /// A snapshot file records neither its time nor its cluster.
    Snapshot {
        snapshot: String,
        revision: Revision,
    },
}

impl PastPosition {
    pub fn revision(&self) -> Revision {
        match self {
            Self::Archive(reached) => reached.revision,
            Self::Snapshot { revision, .. } => *revision,
        }
    }

    /// Completes a sentence such as "The keys ...".
    pub fn describe(&self) -> String {
        match self {
            Self::Archive(Reached { revision, time, .. }) => {
                format!("at revision {revision}, as of {time}")
            }
            Self::Snapshot { snapshot, revision } => {
                format!("at revision {revision}, in {snapshot}")
            }
        }
    }
}
