//! Commits batches to the standby: builds each transaction with its ledger records and checkpoint,
//! and splits oversized batches. Following, snapshot installation and repairs all write through
//! here.

use etcd_syncer_base::text::{ToMessage as _, message};
use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_model::ledger::{Group, Ledger};
use etcd_syncer_model::pipeline::plan::{
    Batch, Nested, Update, Write, capacity, enough_txn_ops, list_max, nest,
};
use etcd_syncer_model::pipeline::reserved;

use super::align::aligner::{Aligner, padding_target};
use super::align::chain::{PreparedTxn, TxnEffect};
use super::align::detect_inexact_batch::is_exact;
use super::writer::exactly_once_writer::{Oversized, Written};
use super::{CommitError, Replica, WriteError, site_write, unix_now};
use crate::standby::{Failure, Leases, Link, Standby};

impl<S: Standby + Leases> Replica<S> {
    /// Writes batches in order, applying each write exactly once, and retries transient failures
    /// indefinitely. After an error, the checkpoint shows how much was written.
    ///
    /// Not cancel safe: the replica is unusable if the future is dropped.
    pub(super) async fn commit(&mut self, mut batches: Vec<Batch>) -> Result<Written, CommitError> {
        batches.reverse();
        let mut total = Written::default();
        loop {
            if let Some(written) = self.commit_chain(&mut batches).await? {
                total.add(written);
                continue;
            }
            let Some(mut batch) = batches.pop() else {
                self.end_claim().await;
                return Ok(total);
            };
            let standby_revision = self.aligner.standby_revision();
            if let Some(to) = padding_target(&self.checkpoint, &batch, standby_revision) {
                self.pad(to).await?;
            }
            match self.commit_unsplit(&batch, Oversized::Refuse).await? {
                Ok(written) => total.add(written),
                Err(failure) => match batch.split_first() {
                    Some(first) => {
                        tracing::debug!(
                            event = "transaction-split",
                            %failure,
                            "splitting a transaction"
                        );
                        batches.extend([batch, first]);
                    }
                    // The batch may only be too large because it carries the journal of an
                    // interrupted group. Write that journal separately first.
                    None if self.ledger.is_in_group() && !batch.updates().is_empty() => {
                        batches.extend([batch, self.batch(None)]);
                    }
                    None => total.add(self.commit_oversized(&batch).await?),
                },
            }
        }
    }

    /// The writes that the first checkpoint needs, if the claim has not written them.
    pub(super) fn claim_writes(&self, before: &Checkpoint) -> Option<Write> {
        let site = self.options.site.as_deref();
        site_write(
            &self.options.stream,
            site.filter(|_| self.claim_lease.is_some() && before.batch == 0),
        )
    }

    /// Revokes the lease that a checkpoint has replaced. One that remains means nothing beside a
    /// checkpoint, and a promotion revokes it.
    async fn end_claim(&mut self) {
        if let Some(lease) = self.claim_lease.take_if(|_| self.writer.written_at().is_some())
            && let Err(failure) = self.writer.standby().revoke(&[lease]).await
        {
            tracing::debug!(%failure, "cannot revoke the lease of the claim");
        }
    }

    /// Commits writes that correspond to no change on the primary, without advancing the
    /// checkpoint's position.
    pub async fn repair(&mut self, writes: Vec<Write>) -> Result<(), CommitError> {
        let mut batch = self.batch(None);
        batch.repairs = writes;
        self.commit(vec![batch]).await.map(drop)
    }

    pub(super) fn batch(&self, updates: impl IntoIterator<Item = Update>) -> Batch {
        Batch::new(&self.options.scope, updates)
    }

    /// Writes a single revision or key that the client API has refused.
    async fn commit_oversized(&mut self, batch: &Batch) -> Result<Written, CommitError> {
        if let Some(written) = self.delete_by_lease(batch).await? {
            return Ok(written);
        }
        let proposed = self.commit_unsplit(batch, Oversized::Propose).await?;
        proposed.map_err(CommitError::TooLarge)
    }

    /// Writes a batch as one transaction. The inner error means that the batch is too large.
    async fn commit_unsplit(
        &mut self,
        batch: &Batch,
        oversized: Oversized,
    ) -> Result<Result<Written, Failure>, CommitError> {
        // The ledger is folded only while streaming, when the primary state is consistent.
        let mut folds_ledger = self.is_streaming();
        let mut chunk_refused = None;
        loop {
            let prepared = self.prepare(
                batch,
                &self.checkpoint,
                &self.ledger,
                self.aligner.standby_revision(),
                folds_ledger,
                None,
            );
            let PreparedTxn { link, effect } = match prepared {
                Ok(prepared) => prepared,
                Err(failure) => return Ok(Err(failure)),
            };
            // A chunk of the smallest size can still be too large, because of a single long key.
            let oversized = if effect.ledger_writes.has_chunk() && !self.ledger.can_shrink() {
                Oversized::Propose
            } else {
                oversized
            };
            match self.writer.write_one(link, oversized).await {
                Ok(written) => {
                    self.ledger.mark_written(effect.ledger_writes);
                    self.advance(batch, effect.checkpoint, written.revision);
                    return match chunk_refused {
                        Some(failure) if !self.ledger.shrink() => Err(ledger_refused(&failure)),
                        _ => Ok(Ok(written)),
                    };
                }
                Err(WriteError::Refused(
                    failure @ (Failure::TooLarge(_) | Failure::TooManyOps(_)),
                )) => {
                    if !effect.ledger_writes.has_chunk() {
                        return Ok(Err(failure));
                    }
                    folds_ledger = false;
                    chunk_refused = Some(failure);
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Builds the transaction for a batch, given the checkpoint, ledger and standby revision that
    /// precede it. With `folds_ledger`, the transaction also carries one step of folding the
    /// ledger.
    pub(super) fn prepare(
        &self,
        batch: &Batch,
        before: &Checkpoint,
        ledger: &Ledger,
        standby_revision: i64,
        folds_ledger: bool,
        group: Option<&Group>,
    ) -> Result<PreparedTxn, Failure> {
        let mut checkpoint = before.clone();
        let versions = batch.versions.or(self.pipeline.version_range());
        checkpoint.etcd_versions = versions.or(checkpoint.etcd_versions);
        for update in batch.updates() {
            checkpoint.advance(update);
        }
        Aligner::limit_gap(&mut checkpoint, standby_revision);
        self.note_backlog(&mut checkpoint);
        if let Some(holder) = &mut checkpoint.holder {
            holder.others.clone_from(&self.control.other_instances.borrow());
        }
        checkpoint.batch += 1;
        checkpoint.time = unix_now();
        let mut writes: Vec<Write> = batch.writes().chain(self.claim_writes(before)).collect();
        checkpoint.expect_commit_at(standby_revision + 1);
        if checkpoint.is_aligned() && !is_exact(batch, &self.options.scope, standby_revision + 1) {
            checkpoint.note_merged(before.revision, standby_revision + 1);
        }
        let ops = writes.len();
        // The stray-write watermark goes only into the first transaction of a chain, and only if
        // there is room: it must not cause a split.
        if let Some(verified) = self
            .stray_repair
            .to_store()
            .filter(|_| standby_revision == self.aligner.standby_revision())
            && ops < capacity(list_max(self.txn_ops_max))
        {
            writes.push(verified.to_write(&self.options.stream));
        }
        let in_sync_at = self.control.in_sync_at.borrow().filter(|_| checkpoint.time > before.time);
        if let Some(time) = in_sync_at
            && writes.len() < capacity(list_max(self.txn_ops_max))
        {
            let key = reserved::in_sync_key(&self.options.stream);
            writes.push(Write::put(key, time.to_string().into()));
        }
        if before.batch == 0 && writes.len() < capacity(list_max(self.txn_ops_max)) {
            writes.extend(self.status.addresses_write(&self.options.stream));
        }
        let Some(mut writes) = nest(writes, list_max(self.txn_ops_max)) else {
            let enough = enough_txn_ops(ops);
            let why = message![
                "{ops} in one revision",
                hint = "set --max-txn-ops={enough} on the standby"
            ];
            return Err(Failure::TooManyOps(why));
        };
        let state = self.pipeline.state();
        let mut ledger_writes = match group {
            Some(group) => ledger.plan_group_writes(group, batch.change()),
            None => ledger.plan_writes(batch.change(), state.digest_key()),
        };
        if folds_ledger {
            ledger.add_step(&mut ledger_writes, state, checkpoint.index);
        }
        checkpoint.ledger = ledger_writes.extent.clone();
        let puts = ledger_writes.puts.iter().cloned();
        writes.extend(puts.map(|(key, value)| Nested::Op(Write::put(key, value))));
        let delete = ledger_writes.delete.iter().cloned();
        writes.extend(delete.map(|range| Nested::Op(Write::Delete(range))));
        let link = Link { checkpoint: checkpoint.encode().into(), writes };
        let effect = TxnEffect { ledger_writes, checkpoint };
        Ok(PreparedTxn { link, effect })
    }

    /// Updates the in-memory state after a transaction was applied at standby revision
    /// `standby_revision`.
    pub(super) fn advance(&mut self, batch: &Batch, next: Checkpoint, standby_revision: i64) {
        let scope = &self.options.scope;
        if !is_exact(batch, scope, standby_revision) {
            let change = batch.change();
            self.aligner.count_misaligned_keys(&self.checkpoint, scope, change, standby_revision);
        }
        let before = std::mem::replace(&mut self.checkpoint, next);
        // In a chain, `next` was built before the previous transaction's revision was known, so it
        // may be missing merged revisions.
        if let Some(merged) = before.merged() {
            self.checkpoint.add_merged(merged);
        }
        self.checkpoint.note_committed_at(standby_revision);
        self.aligner.note_commit(&before, &mut self.checkpoint, standby_revision);
        self.stray_repair.note_stored();
    }

    /// Replicates a compaction of the primary. A failed one is retried after the next batch.
    pub(super) async fn compact(&mut self) {
        let written_at = self.writer.written_at();
        let Some(revision) = self.compactor.plan(&self.checkpoint, written_at) else {
            return;
        };
        let standby = self.writer.standby();
        let may_compact =
            self.stray_repair.may_compact(standby.client(), &self.options, revision).await;
        if may_compact && self.compactor.compact(standby, &self.checkpoint, revision).await {
            self.status.follow.send_modify(|view| view.compacted = revision);
        }
    }
}

fn ledger_refused(failure: &Failure) -> CommitError {
    CommitError::Ledger(message![
        "cannot write the ledger: ",
        failure.to_message().without_id(),
        hint = "raise --max-request-bytes and --max-txn-ops on the standby to at least etcd's \
                defaults"
    ])
}
