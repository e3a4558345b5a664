//! Runs the steps that `StrayRepair` schedules between the batches of a running stream, and commits
//! their repairs.

use bytes::Bytes;
use etcd_syncer_net::client::MemberClients;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::history::History;
use crate::standby::{Leases, Standby};
use crate::{CommitError, Replica};

impl<S: Standby + Leases> Replica<S> {
    /// Takes the monitor's next finding, and runs one repair step if it is due.
    pub(crate) async fn handle_strays(
        &mut self,
        primary: Option<&MemberClients>,
        stop: &CancellationToken,
    ) -> Result<(), CommitError> {
        self.stray_repair.strays.check_review();
        let finding = self.stray_repair.take_finding();
        let has_finding = finding.is_some();
        if let Some(finding) = finding {
            // After a promotion, the clients' writes are not stray.
            if !finding.found.writes.is_empty() {
                stop.run_until_cancelled(self.writer.check_fence()).await.transpose()?;
            }
            let scope = &self.options.scope;
            let state = self.pipeline.state();
            self.stray_repair.add_finding(finding, scope, state).await;
        }
        let is_due = self.stray_repair.is_due();
        if is_due && !stop.is_cancelled() {
            self.stray_step(primary).await?;
            self.publish_progress();
        }
        if (has_finding || is_due) && self.stray_repair.take_deferred_compaction() {
            self.compact().await;
        }
        Ok(())
    }

    async fn stray_step(&mut self, primary: Option<&MemberClients>) -> Result<(), CommitError> {
        let began = Instant::now();
        let is_saved = self.stray_repair.begin_step(began).await;
        // `switch` needs an unchanging checkpoint to take over the stream.
        let is_frozen = self.checkpoint.frozen.is_some();
        if !is_saved || is_frozen || !self.is_streaming() {
            return Ok(());
        }
        if self.is_hurried().await {
            self.stray_repair.pause_for_promotion(began);
            return Ok(());
        }
        if self.stray_repair.begin_comparison(began) {
            self.request_audit();
        }
        let mut keys = self.stray_repair.next_keys();
        if !keys.is_empty() {
            let count = keys.len();
            // Skip keys with unwritten changes: for them, the primary state is ahead of the
            // standby.
            let scope = &self.options.scope;
            keys.retain(|key| {
                let key = scope.to_primary(key);
                key.is_none_or(|key| !self.pipeline.has_unbatched_write_to(&key))
            });
            let left = self.repair_strays(&keys, primary).await?;
            self.stray_repair.pause_after_step(began, count, left);
        }
        let strays = &mut self.stray_repair.strays;
        if let Err(failure) =
            strays.revoke_leases(self.writer.standby(), self.pipeline.state()).await
        {
            tracing::warn!(%failure, "cannot revoke the leases of stray keys, retrying");
            return Ok(());
        }
        if self.stray_repair.is_settled() {
            self.status.follow.send_modify(|view| view.last_audit.left = 0);
            if self.stray_repair.advance_watermark() {
                self.repair(Vec::new()).await?;
            }
        }
        Ok(())
    }

    /// Saves and repairs those of `keys` that differ from the ledger. Returns the number left
    /// unrepaired.
    pub(crate) async fn repair_strays(
        &mut self,
        keys: &[Bytes],
        primary: Option<&MemberClients>,
    ) -> Result<usize, CommitError> {
        let standby = self.writer.standby().client();
        let state = self.pipeline.state();
        let Some(history) = History::of(standby, &self.options.stream, &self.options.scope) else {
            return Ok(keys.len());
        };
        let Some(writes) = self.stray_repair.plan_repair(history, state, primary, keys).await
        else {
            return Ok(keys.len());
        };
        let repaired: Vec<Bytes> = writes.iter().map(|write| write.first_key().clone()).collect();
        if !writes.is_empty() {
            self.repair(writes).await?;
        }
        Ok(self.stray_repair.note_repaired(keys, &repaired))
    }
}
