//! What the thread that reads a snapshot sends to the installation loop.

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_model::ledger::checkpoint::Merged;
use etcd_syncer_model::pipeline::plan::Update;
use etcd_syncer_model::pipeline::resolve::{AuthState, PrimaryState};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use super::diff::InstallCounts;
use super::plan::StoredKeys;
use super::steps::Step;

pub(super) enum ReaderEvent {
    /// Asks whether the standby is to get each revision, which it does until the token is
    /// cancelled.
    Contents(Box<Summary>, oneshot::Sender<CancellationToken>),
    /// Asks how the standby stores these keys, which have their names on the primary.
    LookUp(Vec<Bytes>, oneshot::Sender<StoredKeys>),
    Step(Box<Step>, InstallCounts),
    /// A watch on these revisions would not get the primary's events.
    Merged(Merged),
    /// The steps so far have made up the revisions that the primary has compacted.
    Reconstructed,
    End(Box<FinalUpdate>),
}

pub(super) struct Summary {
    pub(super) keys: usize,
    pub(super) revision: Revision,
    /// The revisions before this one are not in the snapshot.
    pub(super) compacted: Revision,
    pub(super) auth: AuthState,
}

/// The update that completes an installation, with the snapshot's state.
pub(super) struct FinalUpdate {
    pub(super) update: Update,
    pub(super) state: PrimaryState,
    pub(super) tally: InstallCounts,
}
