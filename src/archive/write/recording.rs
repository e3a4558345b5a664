//! The handle through which a feed tells the other tasks which timeline it records, and how current
//! the recording is.

use std::sync::Arc;
use std::time::Duration;

use etcd_syncer_base::etcd::ids::MemberId;
use tokio::sync::watch;
use tokio::time::Instant;

use super::primary::{PolledUsers, Snapshots};
use crate::object::Timeline;

/// A feed counts as stopped if it has not confirmed for this long that it has every committed
/// write. A takeover between two instances takes less time.
pub(super) const STOPPED_AFTER: Duration = Duration::from_secs(8);

/// One timeline that a feed is recording, or has recorded.
#[derive(Clone)]
pub(super) struct Recording {
    pub(super) timeline: Timeline,
    /// The learner's member ID. `None` for a watch.
    pub(super) learner: Option<MemberId>,
    /// The source of the timeline's bases.
    pub(super) snapshots: Arc<dyn Snapshots>,
    /// The users in the latest snapshot. A watch starts its polling from these users.
    pub(super) users_of_base: watch::Sender<Option<PolledUsers>>,
    pub(super) started: Instant,
    /// The feed closes this channel when the recording ends.
    pub(super) progress: watch::Receiver<RecordingProgress>,
}

/// The part of a recording that its feed keeps updating.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RecordingProgress {
    /// The latest time at which the recording had every committed write.
    pub(super) confirmed_at: Option<Instant>,
    /// True if the log may come from an etcd version whose entries cannot be evaluated.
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
            // The recording has ended, so the feed's supervisor is about to cancel the caller.
            std::future::pending::<()>().await;
        }
    }
}
