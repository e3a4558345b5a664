//! Applies the merge policy: starts merging when the backlog exceeds `--exact-replay-max` or a
//! command is waiting for it. Also records the backlog in the checkpoint, so that a promotion can
//! report the data loss.

use std::convert::Infallible;
use std::time::Duration;

use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_model::pipeline::plan::Nested;
use tokio::time::{Instant, timeout};

use super::merge_policy::{BacklogSample, Decision, ReplayLimit};
use crate::standby::{Leases, Standby};
use crate::{LeaseSignal, Replica, WriteError};

/// The limit for a replay from files, whose entries are not at risk and delay no live traffic.
pub const FILES_REPLAY_LIMIT: ReplayLimit = ReplayLimit::Fixed(Duration::from_secs(30));
/// The limit on exact replay while a command is waiting.
pub const HURRIED_REPLAY_MAX: Duration = Duration::from_secs(1);
/// Timeout for checking a signal, which blocks replication.
const SIGNAL_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for recording the unapplied entries when replication halts.
const RECORD_TIMEOUT: Duration = Duration::from_secs(3);
/// How often a replica with unapplied entries checks whether a promotion has started.
pub(crate) const UNAPPLIED_CHECK_EVERY: Duration = Duration::from_millis(200);

impl<S: Standby + Leases> Replica<S> {
    /// Decides whether a backlog of `received` entries or revisions is written exactly, merged, or
    /// merged fully.
    pub(crate) async fn decide_merge(&mut self, received: usize) -> Decision {
        let recorded = usize::try_from(self.checkpoint.backlog).unwrap_or(usize::MAX);
        let backlog = BacklogSample {
            now: Instant::now(),
            received,
            known: received.max(recorded),
            is_owing: self.aligner.needs_padding(&self.checkpoint),
            deadline: *self.control.replay_deadline.borrow(),
        };
        self.merge_policy.note_chain_len_max(backlog.now, self.writer.standby().chain_len_max());
        let decision = self.merge_policy.decide(backlog, self.options.exact_replay_max);
        let (reason, limit) = match decision {
            Decision::TooLong(limit) => ("would take longer than --exact-replay-max", limit),
            // `is_hurried` costs a request, so it is awaited only if the decision depends on it.
            Decision::Takes(time) if time > HURRIED_REPLAY_MAX && self.is_hurried().await => {
                ("would delay a promotion or a shutdown", HURRIED_REPLAY_MAX)
            }
            Decision::Takes(_) | Decision::Exact => return Decision::Exact,
            Decision::Merged | Decision::MergedFully => return decision,
        };
        if !self.merge_policy.is_recent() {
            tracing::warn!(
                waiting = backlog.known,
                ?limit,
                "merging the backlog: replaying each revision separately {reason}"
            );
        }
        self.merge_policy.begin();
        Decision::Merged
    }

    /// While replication is halted at an entry, the primary continues to accept writes. Records the
    /// growing backlog in the checkpoint whenever a promotion signals that it is waiting.
    pub async fn record_backlog_while_halted(&mut self) -> Infallible {
        while self.is_halted {
            tokio::time::sleep(UNAPPLIED_CHECK_EVERY).await;
            let behind = self.checkpoint.distance_to(*self.control.primary_revision.borrow());
            if behind > self.checkpoint.backlog && self.is_hurried().await {
                self.try_record_unapplied().await;
            }
        }
        std::future::pending().await
    }

    /// Records the unapplied entries of a halted replica. A failure is only logged, so that it does
    /// not hide the reason for the halt.
    pub(crate) async fn try_record_unapplied(&mut self) {
        let error = match timeout(RECORD_TIMEOUT, self.record_unapplied()).await {
            Ok(Ok(())) => return,
            Ok(Err(error)) => error.to_string(),
            Err(elapsed) => elapsed.to_string(),
        };
        // The outcome of the write may be unknown, so no further write is safe.
        self.is_halted = false;
        tracing::warn!(error, "cannot record the unapplied entries in the checkpoint");
    }

    /// Writes the checkpoint solely to record entries that cannot be applied, so that a promotion
    /// reports their loss. This costs an aligned standby one revision.
    pub(crate) async fn record_unapplied(&mut self) -> Result<(), WriteError> {
        let mut next = self.checkpoint.clone();
        next.backlog = next.backlog.max(1);
        self.note_backlog(&mut next);
        if next.backlog == self.checkpoint.backlog {
            return Ok(());
        }
        next.batch += 1;
        next.expect_commit_at(self.aligner.standby_revision() + 1);
        let writes = Vec::from_iter(self.claim_writes(&self.checkpoint).map(Nested::Op));
        let written = self.writer.write(writes, next.encode()).await?;
        self.advance(&self.batch(None), next, written.revision);
        Ok(())
    }

    /// True if this instance is shutting down, or a promotion is waiting.
    pub(crate) async fn is_hurried(&mut self) -> bool {
        let is_shutting_down = *self.control.is_shutting_down.borrow();
        is_shutting_down || self.is_promotion_waiting().await
    }

    /// True if a command has raised `LeaseSignal::Hurry`. Errors are ignored, since the next write
    /// reports them.
    pub(crate) async fn is_promotion_waiting(&mut self) -> bool {
        let query = LeaseSignal::Hurry.is_raised(self.writer.standby(), &self.options.stream);
        matches!(timeout(SIGNAL_TIMEOUT, query).await, Ok(Ok(true)))
    }
}

impl<S> Replica<S> {
    /// Records in `checkpoint` how far the primary is known to be ahead of it.
    pub(crate) fn note_backlog(&self, checkpoint: &mut Checkpoint) {
        let behind = checkpoint.distance_to(*self.control.primary_revision.borrow());
        let backlog = behind.max(self.pipeline.unwritten() as u64);
        checkpoint.backlog = checkpoint.backlog.max(backlog);
    }
}
