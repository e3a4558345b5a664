//! Deletes more keys than fit into one transaction, in a single standby revision, by attaching them
//! to a temporary lease and revoking it. The commit path uses this for an oversized entry that only
//! deletes.
//!
//! ```text
//! 1. write the journals; the checkpoint records the deletion     keys are unchanged
//! 2. grant a lease, and attach the keys to it                    values are unchanged
//! 3. record in the checkpoint that all keys are attached         the entry counts as applied
//! 4. revoke the lease                                            one revision deletes all keys
//! 5. advance the checkpoint past the entry
//! ```
//!
//! The next process to claim the stream resumes an interrupted deletion. The grant and the revoke
//! have no guard and may arrive late. That is harmless: each deletion has its own lease, which is
//! revoked only after all keys are attached, when the deletion is irreversible. The lease's TTL is
//! decades long, so it never expires.

use bytes::Bytes;
use etcd_syncer_base::etcd::pager::{Landmarks, PageSize, PageSummary, Pager};
use etcd_syncer_base::etcd::range_set::RangeSet;
use etcd_syncer_base::text::message;
use etcd_syncer_model::ledger::checkpoint::{Checkpoint, Deletion, Phase};
use etcd_syncer_model::ledger::deletes_of;
use etcd_syncer_model::pipeline::plan::{Batch, UpdateOrigin, Write, list_max, nest};
use etcd_syncer_model::pipeline::reserved;

use super::exactly_once_writer::{LeaseCall, StreamWriter, Written};
use super::lease_attach::LeaseAttacher;
use crate::standby::{Failure, Leases, Standby};
use crate::{CommitError, Replica, ReplicaOptions, WriteError, unix_now};

/// In seconds. etcd accepts up to 9,000,000,000 (285 years).
const TTL: i64 = 1_000_000_000;
const KEYS_PER_PAGE: usize = 10_000;

pub(crate) struct BulkDelete<'a, S> {
    pub(crate) writer: &'a mut StreamWriter<S>,
    pub(crate) options: &'a ReplicaOptions,
    pub(crate) txn_ops_max: usize,
    pub(crate) checkpoint: Checkpoint,
}

impl<S: Standby + Leases> BulkDelete<'_, S> {
    /// Completes the deletion that the checkpoint records, and advances the checkpoint past its
    /// entry.
    pub(crate) async fn finish(&mut self) -> Result<Written, WriteError> {
        let Some(deletion) = self.checkpoint.deletion.clone() else {
            return Ok(Written::default());
        };
        // If a snapshot is pending, skip attaching: the installation restores any key that the
        // revoke deletes in error.
        if !deletion.is_attached && self.checkpoint.phase == Phase::Streaming {
            self.attach(&deletion).await?;
        }
        self.writer.call_lease(deletion.lease, LeaseCall::Revoke).await?;
        self.checkpoint.finish_deletion();
        let written = self.write_with_checkpoint(Vec::new()).await?;
        tracing::debug!(index = %deletion.index, "completed a bulk delete using a lease");
        Ok(written)
    }

    async fn attach(&mut self, deletion: &Deletion) -> Result<(), WriteError> {
        let lease = deletion.lease;
        let Some(keys) = self.keys_to_delete(deletion).await? else {
            self.checkpoint.phase = Phase::BY_CONTENT;
            return self.write_with_checkpoint(Vec::new()).await.map(drop);
        };
        self.writer.call_lease(lease, LeaseCall::Grant(TTL)).await?;
        // Keys that are already missing need no deletion.
        let mut attacher = LeaseAttacher::new(keys.into_iter().map(|key| (key, lease)).collect());
        while let Some(puts) = attacher.next_puts() {
            attacher.handle_result(self.write_with_checkpoint(puts).await.map(drop))?;
        }
        if let Some(deletion) = &mut self.checkpoint.deletion {
            deletion.is_attached = true;
        }
        self.write_with_checkpoint(Vec::new()).await.map(drop)
    }

    /// The standby keys to delete, in ascending order. `None` if the journals are damaged.
    async fn keys_to_delete(
        &mut self,
        deletion: &Deletion,
    ) -> Result<Option<Vec<Bytes>>, WriteError> {
        let mut deletes = Vec::new();
        for number in self.checkpoint.ledger.next_journal..deletion.next_journal {
            let key = reserved::ledger_journal(&self.options.stream, number);
            let record = self.writer.value(&key).await?.unwrap_or_default();
            match deletes_of(&key, number, &record) {
                Ok(ranges) => deletes.extend(ranges),
                Err(damaged) => {
                    tracing::error!(
                        error = %damaged,
                        "the ledger is damaged: a snapshot of the primary is required"
                    );
                    return Ok(None);
                }
            }
        }
        let deletes = deletes.iter();
        let scope = &self.options.scope;
        let ranges = deletes.flat_map(|range| scope.ranges_to_standby(range)).collect();
        self.keys_in(&ranges).await.map(Some)
    }

    /// Lists the keys in `ranges`. Pages also cover the keys between the ranges, but long gaps are
    /// skipped.
    async fn keys_in(&mut self, ranges: &RangeSet) -> Result<Vec<Bytes>, WriteError> {
        let mut keys = Vec::new();
        for part in self.options.scope.standby_ranges() {
            let inside = ranges.iter().filter_map(|range| range.intersection(part));
            let Some(hull) = inside.reduce(|hull, range| hull.hull(&range)) else {
                continue;
            };
            let mut pager =
                Pager::new(hull, PageSize::Keys(KEYS_PER_PAGE), Landmarks::unavailable());
            while let Some(request) = pager.request() {
                let page = self.writer.revisions(&request.range, request.limit).await?;
                pager.advance(&request, PageSummary::of_keys(&request, &page));
                if let Some(rest) = pager.rest()
                    && let Some(next) = ranges.iter().find_map(|range| range.intersection(rest))
                {
                    pager.seek(next.start());
                }
                let found = page.into_iter().map(|(key, _)| key);
                keys.extend(found.filter(|key| ranges.contains(key)));
            }
        }
        Ok(keys)
    }

    /// Commits `writes` together with the checkpoint.
    pub(crate) async fn write_with_checkpoint(
        &mut self,
        writes: Vec<Write>,
    ) -> Result<Written, WriteError> {
        self.checkpoint.batch += 1;
        self.checkpoint.time = unix_now();
        // This transaction and the revoke each create a revision with events that the primary does
        // not have there.
        let reached = self.writer.written_at().unwrap_or_default() + 2;
        self.checkpoint.note_merged(self.checkpoint.revision, reached);
        let Some(writes) = nest(writes, list_max(self.txn_ops_max)) else {
            let why = "too many keys to delete".into();
            return Err(WriteError::Refused(Failure::TooManyOps(why)));
        };
        self.writer.write(writes, self.checkpoint.encode()).await
    }
}

impl<S: Standby + Leases> Replica<S> {
    /// Applies an entry that the standby has refused as too large. Returns `None`, and writes
    /// nothing, unless the entry only deletes.
    pub(crate) async fn delete_by_lease(
        &mut self,
        batch: &Batch,
    ) -> Result<Option<Written>, CommitError> {
        let change = batch.change();
        let scope = &self.options.scope;
        let only_deletes = change.has_writes(scope) && !change.has_puts(scope);
        let entry = batch.updates().last().filter(|_| only_deletes);
        let Some((UpdateOrigin::Entry(term, fingerprint), position)) =
            entry.map(|entry| (entry.origin, entry.position))
        else {
            return Ok(None);
        };
        let digest_key = self.pipeline.state().digest_key();
        let mut record = self.ledger.plan_bulk_delete_journals(change.clone(), digest_key);
        let mut checkpoint = self.checkpoint.clone();
        checkpoint.etcd_versions = batch.versions.or(checkpoint.etcd_versions);
        let deletion = Deletion {
            lease: Deletion::lease_of(position.index, checkpoint.writer),
            is_attached: false,
            index: position.index,
            term,
            fingerprint,
            revision: position.revision,
            next_journal: record.extent.next_journal,
        };
        let mut bulk_delete = BulkDelete {
            writer: &mut self.writer,
            options: &self.options,
            txn_ops_max: self.txn_ops_max,
            checkpoint,
        };
        let mut journals = std::mem::take(&mut record.puts).into_iter().peekable();
        while let Some((key, journal)) = journals.next() {
            // The deletion is recorded with the last journal, so it takes effect only once all are
            // stored.
            if journals.peek().is_none() {
                bulk_delete.checkpoint.deletion = Some(deletion.clone());
            }
            bulk_delete.write_with_checkpoint(vec![Write::put(key, journal)]).await?;
        }
        let written = bulk_delete.finish().await?;
        let checkpoint = bulk_delete.checkpoint;
        if checkpoint.index != position.index {
            let index = position.index;
            return Err(CommitError::Ledger(message![
                "the ledger records of entry {index} were damaged while its keys were being \
                 deleted",
                hint = "restart etcd-syncer, which then compares the standby with a snapshot of \
                        the primary"
            ]));
        }
        self.ledger.mark_written(record);
        let before = std::mem::replace(&mut self.checkpoint, checkpoint);
        self.aligner.note_bulk_delete(&before, &mut self.checkpoint, written.revision);
        Ok(Some(written))
    }
}
