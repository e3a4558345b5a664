//! What a feed tells the archiver's other tasks about the timeline that it records.

use std::sync::Arc;
use std::time::Duration;

use etcd_syncer_base::etcd::ids::MemberId;
use tokio::sync::watch;
use tokio::time::Instant;

use super::primary::{PolledUsers, Snapshots};
use crate::object::Timeline;

/// A feed that has not been complete for this long has stopped. Longer than a takeover.
pub(super) const STOPPED_AFTER: Duration = Duration::from_secs(8);

#[derive(Clone)]
pub(super) struct Recording {
    pub(super) timeline: Timeline,
    /// `None` for a watch.
    pub(super) learner: Option<MemberId>,
    pub(super) snapshots: Arc<dyn Snapshots>,
    /// The users in the latest snapshot, from which a watch starts to poll.
    pub(super) users_of_base: watch::Sender<Option<PolledUsers>>,
    pub(super) started: Instant,
    /// Closed once the recording has ended.
    pub(super) progress: watch::Receiver<RecordingProgress>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RecordingProgress {
    /// When the recording last had every committed write.
    pub(super) confirmed_at: Option<Instant>,
    pub(super) has_unknown_version: bool,
}

impl Recording {
    pub(super) fn has_ended(&self) -> bool {
        self.progress.has_changed().is_err()
    }

    pub(super) fn is_same(&self, other: &Self) -> bool {
        self.progress.same_channel(&other.progress)
    }

    pub(super) fn confirmed_at(&self) -> Option<Instant> {
        self.progress.borrow().confirmed_at
    }

    /// Waits until the recording has every write that was committed before this call.
    pub(super) async fn catch_up(&self) {
        let now = Some(Instant::now());
        let mut progress = self.progress.clone();
        if progress.wait_for(|progress| progress.confirmed_at >= now).await.is_err() {
            // The supervisor is about to drop the caller.
            std::future::pending::<()>().await;
        }
    }
}

impl std::fmt::Debug for Recording {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.timeline.fmt(f)
    }
}
