//! The learner's output, in the order of the primary's log.

use std::sync::Arc;

use tokio::sync::oneshot;

use super::log::Cut;
use crate::peer::snapshot::SpoolFile;
use crate::pipeline::CommittedEntry;

#[derive(Debug)]
pub enum Delivery {
    /// Each entry comes once, in order. They count against the learner's limit in bytes until they
    /// are durable.
    Entries(Vec<CommittedEntry>),
    /// The leader has compacted entries that we lack. The standby must become a copy of this
    /// database; entries continue from there.
    Snapshot {
        database: Arc<SpoolFile>,
        at: Cut,
        installed: Installed,
    },
    /// The standby was between two states, and the leader sends its log from the first entry. The
    /// standby must be emptied for it.
    Beginning(Installed),
}

/// Tells the learner that the installation is done. No entries are delivered until then, and none
/// ever if this is dropped.
#[derive(Debug)]
pub struct Installed(pub(super) oneshot::Sender<()>);

impl Installed {
    pub fn tell(self) {
        // The learner may have stopped.
        let _stopped = self.0.send(());
    }
}
