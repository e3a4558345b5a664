//! Runs the steps that `Auditor` schedules, and repairs the keys that differ from the ledger.

use bytes::Bytes;
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_base::text::Escape as _;
use etcd_syncer_model::pipeline::plan::Write;
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_net::client::MemberClients;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::auditor::{AuditResult, AuditStep, PAGE_EVERY, PASSES_MAX};
use crate::keys::key_diff::Difference;
use crate::standby::{Auth, Leases, Standby};
use crate::stray::corrections;
use crate::{CommitError, Replica, WriteError};

impl<S: Standby + Leases> Replica<S> {
    /// Handles stray writes and deleted shared keys. Then compares the next page, if it is due, has
    /// been read, and all resolved entries are written.
    pub async fn audit_step(
        &mut self,
        primary: Option<&MemberClients>,
        stop: &CancellationToken,
    ) -> Result<(), CommitError> {
        self.handle_strays(primary, stop).await?;
        let now = Instant::now();
        if self.auditor.take_restore_due(now) {
            self.restore_deleted_keys().await?;
        }
        match self.auditor.take_step(now) {
            Some(AuditStep::ComparePage) if !self.pipeline.has_unbatched_writes() => {}
            Some(AuditStep::ComparePage) | None => return Ok(()),
            Some(AuditStep::PollRequest) => {
                let poll = self.auditor.poll_request(&mut self.writer, &self.options.stream);
                if stop.run_until_cancelled(poll).await.transpose()? == Some(true) {
                    tracing::info!("received a request to compare the standby with the ledger");
                    self.request_audit();
                }
                // Return after polling, so that users are repaired before the first page.
                return Ok(());
            }
        }
        if !self.auditor.has_pages_left() {
            self.begin_pass();
        }
        if !self.read_page() {
            return Ok(());
        }
        // This waits while the standby is down. The pass is abandoned if it is cancelled.
        let compared = stop.run_until_cancelled(self.compare_page()).await;
        let Some(differences) = compared.transpose()?.flatten() else {
            return Ok(());
        };
        self.repair_keys(differences, primary).await?;
        if !self.auditor.has_pages_left() {
            return self.finish_pass().await;
        }
        self.read_page();
        Ok(())
    }

    /// Compares all keys, users and roles now, and repairs the differences.
    ///
    /// # Errors
    /// If another process writes the stream, or the standby refuses.
    pub async fn audit_and_repair(
        &mut self,
        primary: &MemberClients,
    ) -> Result<AuditResult, CommitError>
    where
        S: Auth,
    {
        if self.state().auth().is_used() {
            self.reconcile_auth().await?;
            if self.ledger.needs_journal() {
                self.repair(Vec::new()).await?;
            }
        }
        self.restore_deleted_keys().await?;
        for _ in 0..PASSES_MAX {
            self.begin_pass();
            while self.auditor.has_pages_left() {
                self.read_page();
                match self.compare_page().await? {
                    Some(differences) => self.repair_keys(differences, Some(primary)).await?,
                    None => tokio::time::sleep(PAGE_EVERY).await,
                }
            }
            if !self.auditor.found.needs_another_pass() {
                break;
            }
        }
        Ok(self.auditor.found)
    }

    /// Makes [`Self::audit_step`] start a new pass immediately, at the faster rate.
    pub fn request_audit(&mut self) {
        self.auditor.request_pass();
        self.auth.schedule_reread();
    }

    /// Takes the keys that a ZooKeeper source must write again.
    pub fn take_damaged(&mut self) -> Vec<Bytes> {
        std::mem::take(&mut self.auditor.damaged)
    }

    fn begin_pass(&mut self) {
        let misaligned = self.aligner.misaligned_leased_keys();
        self.auditor.begin_pass(&self.options.scope, misaligned);
    }

    fn read_page(&mut self) -> bool {
        let scope = &self.options.scope;
        let state = self.pipeline.state();
        self.auditor.read_page(self.writer.standby(), &self.checkpoint, scope, state)
    }

    async fn compare_page(&mut self) -> Result<Option<Vec<Difference>>, WriteError> {
        let scope = &self.options.scope;
        let state = self.pipeline.state();
        self.auditor.compare_page(&mut self.writer, &self.checkpoint, scope, state).await
    }

    async fn finish_pass(&mut self) -> Result<(), CommitError> {
        self.stray_repair.note_compared();
        // Keys that were left unrepaired on an earlier page may have been repaired since.
        if self.stray_repair.is_tracking() && self.stray_repair.is_settled() {
            self.auditor.found.left = 0;
        }
        let previous = self.status.follow.borrow().last_audit;
        let completes_request = self.auditor.finish_pass(previous);
        let found = self.auditor.found;
        let at_start = self.auditor.misaligned_at_start;
        self.aligner.recount_misaligned_keys(at_start, found.misaligned_leased_keys);
        self.status.follow.send_modify(|view| view.last_audit = found);
        if !completes_request {
            return Ok(());
        }
        let key = reserved::repair_key(&self.options.stream);
        self.repair(vec![Write::Delete(KeyRange::single(&key))]).await
    }

    async fn repair_keys(
        &mut self,
        differences: Vec<Difference>,
        primary: Option<&MemberClients>,
    ) -> Result<(), CommitError> {
        let count = differences.len();
        if count == 0 {
            return Ok(());
        }
        tracing::error!(
            event = "keys-differ",
            keys = count,
            first = differences.first().map(|difference| difference.name.escaped()),
            "stray writes: another client changed keys in the standby"
        );
        self.auditor.found.differed += count;
        if self.stray_repair.is_tracking() {
            let names: Vec<_> = differences.into_iter().map(|difference| difference.name).collect();
            let left = self.repair_strays(&names, primary).await?;
            self.auditor.found.left += left;
            return Ok(());
        }
        let needed = differences.iter().filter_map(Difference::needs_value);
        let keys: Vec<_> = needed.map(|expected| expected.key.clone()).collect();
        let writes = corrections(differences, self.pipeline.state(), primary).await;
        let mode = self.options.scope.prefixes().mode;
        if mode.traits().source_repairs_keys {
            self.auditor.damaged.extend(keys);
        } else {
            self.auditor.found.left += count - writes.len();
        }
        if !writes.is_empty() {
            self.repair(writes).await?;
        }
        Ok(())
    }
}
