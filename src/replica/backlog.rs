//! Begins a merge when a backlog exceeds `--exact-replay-max`, or an operator's command waits for
//! it, and tells the log. IO.

use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::merging::{FEW, Merging, Way};
use super::standby::{Leases, Standby};
use super::{Replica, Signal};
use crate::ledger::checkpoint::Checkpoint;

/// The default of `--exact-replay-max`. A backlog is only in this process, and lost if it ends
/// together with the primary.
pub const EXACT_REPLAY_MAX: Duration = Duration::from_secs(30);
/// The limit while a command waits.
pub const HURRIED_REPLAY_MAX: Duration = Duration::from_secs(1);
/// How long a signal may hold up the stream.
const SIGNAL_PATIENCE: Duration = Duration::from_secs(1);
/// Merges with fewer exact revisions between them are one in the log.
const EXACT_AGAIN: i64 = 100;

#[derive(Debug, Default)]
pub(super) struct Backlog {
    pub(super) merging: Merging,
    /// The log has the beginning of a merge, and not its end.
    is_reported: bool,
}

impl<S: Standby + Leases> Replica<S> {
    /// Whether a backlog of so many entries or revisions is to be merged.
    pub(super) async fn must_merge(&mut self, waiting: usize) -> bool {
        let limit = self.options.exact_replay_max;
        if limit.is_zero() {
            return waiting > FEW;
        }
        // Entries that the primary cannot send yet wait, too.
        let known = usize::try_from(self.checkpoint.backlog).unwrap_or(usize::MAX);
        let waiting = if waiting > FEW {
            waiting.max(known)
        } else {
            waiting
        };
        let (now, is_owing) = (Instant::now().into_std(), self.is_owing());
        let reason = match self.backlog.merging.way(now, waiting, is_owing, limit) {
            Way::Merged => return true,
            Way::TooLong => "would take longer than --exact-replay-max",
            Way::Takes(time) if time > HURRIED_REPLAY_MAX && self.is_hurried().await => {
                "would keep a promotion or a stop waiting"
            }
            Way::Takes(_) | Way::Exact => return false,
        };
        tracing::warn!(
            waiting,
            ?limit,
            "merging the backlog: one revision at a time {reason}"
        );
        self.backlog.merging.begin();
        true
    }

    /// One look for a command's signal. If the standby is in trouble, the next write reports that.
    async fn is_hurried(&mut self) -> bool {
        if *self.shown.is_ending.borrow() {
            return true;
        }
        let looking = Signal::Hurry.is_raised(self.writer.standby(), &self.options.stream);
        matches!(
            timeout(SIGNAL_PATIENCE, Box::pin(looking)).await,
            Ok(Ok(true))
        )
    }
}

impl<S> Replica<S> {
    /// Records how far the primary is known to be ahead of a checkpoint.
    pub(super) fn note_backlog(&self, checkpoint: &mut Checkpoint) {
        let behind = checkpoint.distance_to(*self.shown.head.borrow());
        let known = behind.max(self.pipeline.queued() as u64);
        if known > FEW as u64 {
            checkpoint.backlog = checkpoint.backlog.max(known);
        }
    }

    /// Tells the log where a merge begins, and where it has ended.
    pub(super) fn report_merged(&mut self, before: &Checkpoint) {
        let Some(merged) = self.checkpoint.merged() else {
            return;
        };
        if !self.backlog.is_reported && before.merged() != Some(merged) {
            self.backlog.is_reported = true;
            tracing::info!(
                after = %before.revision,
                "revisions are merged: a promotion compacts the standby past them"
            );
        } else if self.backlog.is_reported && self.at >= merged.last.0 + EXACT_AGAIN {
            self.backlog.is_reported = false;
            tracing::info!(after = %merged.last, "revisions are exact again");
        }
    }
}
