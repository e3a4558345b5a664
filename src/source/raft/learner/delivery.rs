//! What the learner delivers to the raft source for the replica, in the order of the primary's log.

use std::sync::Arc;

use etcd_syncer_base::etcd::log_position::LogPosition;
use etcd_syncer_model::pipeline::CommittedEntry;
use etcd_syncer_net::peer::snapshot::SpoolFile;
use tokio::sync::oneshot;

#[derive(Debug)]
pub enum Delivery {
    /// Committed entries, each delivered once and in order. They count against the learner's
    /// receive limit until they are durable.
    Entries(Vec<CommittedEntry>),
    /// The leader has compacted entries that the learner needs. The standby must become a copy of
    /// this database; entries then continue after its index.
    Snapshot { database: Arc<SpoolFile>, at: LogPosition, installed: Installed },
    /// The standby is not at a consistent index, and the leader is sending its log from the first
    /// entry instead of a snapshot. The standby must be emptied first.
    LogFromStart(Installed),
}

/// Notifies the learner that the installation has finished. No entries are delivered until then;
/// dropping this value stops the learner.
#[derive(Debug)]
pub struct Installed(pub(super) oneshot::Sender<()>);

impl Installed {
    pub fn notify(self) {
        // The learner may have stopped.
        let _stopped = self.0.send(());
    }
}
