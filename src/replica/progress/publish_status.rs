//! Publishes a replica's progress to its status channels, the metrics and the log.

use etcd_syncer_model::pipeline::resolve::Cause;

use super::backlog::Backlog;
use crate::{BatchStats, Replica, Written};

impl<S> Replica<S> {
    pub(crate) fn report_disagreements(&mut self) {
        for (index, disagreement) in self.pipeline.take_disagreements() {
            match disagreement.cause {
                Cause::FormerRecord if self.has_warned_of_former_record => {}
                Cause::FormerRecord => {
                    self.has_warned_of_former_record = true;
                    tracing::warn!(
                        %index,
                        "a user who recently got role root is writing, and a member of etcd 3.5 \
                         may still deny that user's requests: replicating them as accepted. \
                         Further such entries are only counted"
                    );
                }
                Cause::TopLevelRange | Cause::AlarmLayers => tracing::error!(
                    %index,
                    cause = ?disagreement.cause,
                    keys = ?disagreement.keys,
                    "members of the primary may have applied this entry differently: replicating \
                     the majority's result"
                ),
            }
            self.status.follow.send_modify(|view| view.disagreements.push(index));
        }
    }

    pub(crate) fn report_v2_writes(&self) {
        if self.pipeline.has_v2_writes() && !self.status.follow.borrow().has_v2_writes {
            tracing::warn!("the log has writes to keys of the v2 API, which are NOT REPLICATED");
            let progress = &self.status.follow;
            progress.send_modify(|view| view.has_v2_writes = true);
        }
    }

    /// True if changes of leases, users or roles wait for the next revision to enter the ledger.
    pub(crate) fn has_deferred_changes(&self) -> bool {
        self.pipeline
            .open_updates()
            .iter()
            .any(|update| !update.change.leases.is_empty() || update.change.has_auth_changes())
    }

    pub(crate) fn publish_progress(&self) {
        let state = self.pipeline.state();
        // A primary that was a standby before has keys of etcd-syncer itself.
        let own_keys = state.keys_in(&etcd_syncer_model::pipeline::reserved::range()).count();
        self.status.follow.send_modify(|view| {
            view.resolved = state.position().index;
            view.durable = self.checkpoint.index;
            view.primary_revision = self.checkpoint.revision;
            view.standby_revision = self.aligner.standby_revision();
            view.is_aligned = self.checkpoint.is_aligned();
            view.may_defer = !self.aligner.needs_every_revision(&self.checkpoint);
            view.merged = self.checkpoint.merged();
            view.misaligned_leased_keys = self.aligner.misaligned_leased_keys();
            view.compact_revision = self.checkpoint.compact_revision;
            view.queued = self.pipeline.backlog();
            view.needs_ordered_writes = self.backlog.is_some_and(Backlog::needs_ordered_writes);
            view.keys = state.keys().len() - own_keys;
            view.scope_keys = state.counted_keys();
            view.leased_keys = state.leased_keys();
            view.has_deferred_changes = self.has_deferred_changes();
            view.leases = state.leases().len();
            view.ledger_bytes = self.ledger.bytes();
            view.frozen_by = self.checkpoint.frozen;
        });
    }

    pub(crate) fn publish_written(&self, batches: &[BatchStats], written: Written) {
        if let Some(metrics) = &self.status.metrics {
            batches.iter().for_each(|batch| metrics.observe(batch.took, batch.ops));
        }
        self.publish_progress();
        let tallies = self.pipeline.tallies().iter();
        self.status.follow.send_modify(|view| {
            view.attempts += u64::from(written.attempts);
            for batch in batches {
                view.batches += 1;
                view.largest_batch.update_max(batch);
                view.last_batch = *batch;
            }
            view.tallies = tallies.map(|(kind, tally)| (*kind, *tally)).collect();
        });
    }
}
