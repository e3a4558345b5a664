//! Writes updates one at a time, for a source that computes them by comparing the primary with the
//! ledger (such as ZooKeeper) instead of reading a log.

use etcd_syncer_model::ledger::checkpoint::RecordedSource;
use etcd_syncer_model::pipeline::plan::{Update, UpdateOrigin};
use tokio::time::Instant;

use crate::install::state_from_keys;
use crate::standby::{Auth, Leases, Standby};
use crate::{BatchStats, CommitError, Replica, WriteError};

impl<S: Standby + Auth + Leases> Replica<S> {
    /// Makes [`Self::state`] describe the keys in the standby, and drops queued updates. If the
    /// ledger is not valid, the keys are read from the standby and get revision 0, so each needs a
    /// new ledger row.
    ///
    /// [`Self::follow`] must have written its open batch, that is, returned `Closed` or a gap
    /// error.
    pub async fn begin_comparison(&mut self) -> Result<(), WriteError> {
        let mut state = self.take_state();
        if self.checkpoint.is_by_content() {
            let settings = state.settings().clone();
            state = state_from_keys(&mut self.writer, &self.options.scope, settings).await?;
        }
        self.set_state(state);
        Ok(())
    }

    /// Writes an update, auth changes first, and applies it to [`Self::state`]. An entry that is
    /// [too large](CommitError::TooLarge) leaves the replica unchanged. Not cancel safe.
    pub async fn apply(&mut self, update: Update) -> Result<(), CommitError> {
        let origin = update.origin;
        let position = update.position;
        let change = update.change.clone();
        if change.has_auth_changes() {
            self.pipeline.state_mut().apply(&change);
            self.reconcile_auth().await?;
        }
        let batch = self.batch([update]);
        let started = Instant::now();
        let size = batch.size();
        let written = self.commit(vec![batch]).await?;
        let state = self.pipeline.state_mut();
        state.apply(&change);
        match origin {
            UpdateOrigin::Entry(..) => {
                state.restore_position(position);
                self.compact().await;
            }
            UpdateOrigin::Installed(_) => {
                state.restore_position(position);
                self.reset_compactor();
            }
            UpdateOrigin::History
            | UpdateOrigin::Reconstructed
            | UpdateOrigin::Difference
            | UpdateOrigin::Correction => {}
        }
        let view =
            BatchStats { entries: 1, ops: size.ops, bytes: size.bytes, took: started.elapsed() };
        self.publish_written(&[view], written);
        Ok(())
    }

    /// Like [`Self::apply`], and stores the source's progress in the same transaction.
    pub async fn apply_with_source(
        &mut self,
        update: Update,
        source: RecordedSource,
    ) -> Result<(), CommitError> {
        let previous = std::mem::replace(&mut self.checkpoint.source, source);
        let applied = self.apply(update).await;
        if matches!(applied, Err(CommitError::TooLarge(_))) {
            self.checkpoint.source = previous;
        }
        applied
    }
}
