//! Applies the merge policy: starts merging when the backlog exceeds `--exact-replay-max` or a
//! command is waiting for it. Also records the backlog in the checkpoint, so that a promotion can
//! report the data loss.

use std::convert::Infallible;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::merge_policy::{self, Decision, MergePolicy, ReplayLimit};
use crate::ledger::checkpoint::Checkpoint;
use crate::replica::{Replica, Signal, WriteError};
use crate::standby::{Leases, Standby};

/// The limit for a replay from files, whose entries are not at risk and delay no live traffic.
pub const FILES_REPLAY_LIMIT: ReplayLimit = ReplayLimit::Fixed(Duration::from_secs(30));
/// The limit on exact replay while a command is waiting.
pub const HURRIED_REPLAY_MAX: Duration = Duration::from_secs(1);
/// Timeout for checking a signal, which blocks replication.
const SIGNAL_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for recording the unapplied entries when replication halts.
const RECORD_TIMEOUT: Duration = Duration::from_secs(3);
/// How often a replica with unapplied entries checks whether a promotion has started.
pub(in crate::replica) const UNAPPLIED_CHECK_EVERY: Duration = Duration::from_millis(200);
/// Merges with fewer exact revisions between them are logged as one.
const EXACT_AGAIN: i64 = 100;

#[derive(Debug, Default)]
pub(in crate::replica) struct Backlog {
    pub(in crate::replica) merging: MergePolicy,
    /// The start of a merge has been logged, and its end has not.
    is_reported: bool,
    /// Replication has halted at an entry, and the checkpoint can still be written.
    pub(in crate::replica) is_halted: bool,
}

impl<S: Standby + Leases> Replica<S> {
    /// Decides whether a backlog of `received` entries or revisions is written exactly, merged, or
    /// merged fully.
    pub(in crate::replica) async fn decide_merge(&mut self, received: usize) -> Decision {
        let recorded = usize::try_from(self.checkpoint.backlog).unwrap_or(usize::MAX);
        let backlog = merge_policy::BacklogSample {
            now: Instant::now().into_std(),
            received,
            known: received.max(recorded),
            is_owing: self.needs_padding(),
            deadline: *self.status.replay_deadline.borrow(),
        };
        let merging = &mut self.backlog.merging;
        merging.note_chain_len_max(self.writer.standby().chain_len_max());
        let (reason, limit) = match merging.decide(backlog, self.options.exact_replay_max) {
            Decision::TooLong(limit) => ("would take longer than --exact-replay-max", limit),
            Decision::Takes(time) if time > HURRIED_REPLAY_MAX && self.is_hurried().await => (
                "would keep a promotion or a stop waiting",
                HURRIED_REPLAY_MAX,
            ),
            Decision::Takes(_) | Decision::Exact => return Decision::Exact,
            merged @ (Decision::Merged | Decision::MergedFully) => return merged,
        };
        if !self.backlog.merging.is_recent() {
            let waiting = backlog.known;
            tracing::warn!(
                waiting,
                ?limit,
                "merging the backlog: one revision at a time {reason}"
            );
        }
        self.backlog.merging.begin();
        Decision::Merged
    }

    /// While replication is halted at an entry, the primary continues to accept writes. Records the
    /// growing backlog in the checkpoint whenever a promotion signals that it is waiting.
    pub async fn record_backlog_while_halted(&mut self) -> Infallible {
        while self.backlog.is_halted {
            tokio::time::sleep(UNAPPLIED_CHECK_EVERY).await;
            let behind = self
                .checkpoint
                .distance_to(*self.status.primary_revision.borrow());
            if behind > self.checkpoint.backlog && self.is_hurried().await {
                self.try_record_unapplied().await;
            }
        }
        std::future::pending().await
    }

    /// Records the unapplied entries of a halted replica. A failure is only logged, so that it does
    /// not hide the reason for the halt.
    pub(in crate::replica) async fn try_record_unapplied(&mut self) {
        let error = match timeout(RECORD_TIMEOUT, Box::pin(self.record_unapplied())).await {
            Ok(Ok(())) => return,
            Ok(Err(error)) => error.to_string(),
            Err(elapsed) => elapsed.to_string(),
        };
        // The outcome of the write may be unknown, so no further write is safe.
        self.backlog.is_halted = false;
        tracing::warn!(
            error,
            "cannot record the unapplied entries in the checkpoint"
        );
    }

    /// Writes the checkpoint solely to record entries that cannot be applied, so that a promotion
    /// reports their loss. This costs an aligned standby one revision.
    pub(in crate::replica) async fn record_unapplied(&mut self) -> Result<(), WriteError> {
        let mut next = self.checkpoint.clone();
        next.backlog = next.backlog.max(1);
        self.note_backlog(&mut next);
        if next.backlog == self.checkpoint.backlog {
            return Ok(());
        }
        next.batch += 1;
        next.expect_commit_at(self.standby_revision + 1);
        let written = self.writer.write(Vec::new(), next.encode()).await?;
        self.advance(&self.batch(None), next, written.revision);
        Ok(())
    }

    /// True if this instance is shutting down, or a command has raised `Signal::Hurry`. Errors are
    /// ignored, since the next write reports them.
    pub(in crate::replica) async fn is_hurried(&mut self) -> bool {
        if *self.status.is_shutting_down.borrow() {
            return true;
        }
        let looking = Signal::Hurry.is_raised(self.writer.standby(), &self.options.stream);
        matches!(
            timeout(SIGNAL_TIMEOUT, Box::pin(looking)).await,
            Ok(Ok(true))
        )
    }
}

impl<S> Replica<S> {
    /// Records in `checkpoint` how far the primary is known to be ahead of it.
    pub(in crate::replica) fn note_backlog(&self, checkpoint: &mut Checkpoint) {
        let behind = checkpoint.distance_to(*self.status.primary_revision.borrow());
        let known = behind.max(self.pipeline.unwritten() as u64);
        checkpoint.backlog = checkpoint.backlog.max(known);
    }

    /// Logs the start and the end of a merge.
    pub(in crate::replica) fn report_merged(&mut self, before: &Checkpoint) {
        let Some(merged) = self.checkpoint.merged() else {
            return;
        };
        if !self.backlog.is_reported && before.merged() != Some(merged) {
            self.backlog.is_reported = true;
            tracing::info!(
                after = %before.revision,
                "revisions are merged: a promotion compacts the standby past them"
            );
        } else if self.backlog.is_reported && self.standby_revision >= merged.last.0 + EXACT_AGAIN {
            self.backlog.is_reported = false;
            tracing::info!(after = %merged.last, "revisions are exact again");
        }
    }
}
