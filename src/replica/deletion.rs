//! Deletes the keys of one entry that no transaction can name, in one revision of the standby. IO.
//!
//! ```text
//! journals of the ledger; the checkpoint records the deletion       the keys are as before
//! a lease of our own is granted, the keys are attached to it        the same values
//! the checkpoint says that all of them are                          the entry is done from now on
//! the lease is revoked                                              one revision: all are gone
//! the checkpoint passes the entry
//! ```
//!
//! Whichever process takes the stream next goes on where the last one ended. Neither the grant nor
//! the revoke has a guard, and both may arrive late: no other deletion has the same lease, and it
//! is revoked only once every key is attached, when nothing else can become of them. The lease has
//! a TTL of decades, so it never ends by itself.

use bytes::Bytes;

use super::commit::unix_now;
use super::leased::Attaching;
use super::standby::{Failure, Leases, Standby};
use super::writer::{LeaseCall, StreamWriter, Written};
use super::{CommitError, Replica, ReplicaOptions, WriteError};
use crate::etcd::pager::{PageSize, PageSummary, Pager};
use crate::etcd::range_set::RangeSet;
use crate::ledger::checkpoint::{Checkpoint, Deletion, Phase};
use crate::ledger::deletes_of;
use crate::pipeline::plan::{Batch, UpdateOrigin, Write, list_max, nest};
use crate::pipeline::reserved;

/// In seconds; etcd takes up to 285 years.
const TTL: i64 = 1_000_000_000;
const KEYS_AT_ONCE: usize = 10_000;

pub(super) struct Deleting<'a, S> {
    pub(super) writer: &'a mut StreamWriter<S>,
    pub(super) options: &'a ReplicaOptions,
    pub(super) txn_ops_max: usize,
    pub(super) checkpoint: Checkpoint,
}

impl<S: Standby + Leases> Deleting<'_, S> {
    /// Does all that is left of the deletion that the checkpoint names, and writes the checkpoint
    /// that is past it.
    pub(super) async fn finish(&mut self) -> Result<Written, WriteError> {
        let Some(deletion) = self.checkpoint.deletion.clone() else {
            return Ok(Written::default());
        };
        // If a snapshot is due, it restores the keys that are deleted with the lease.
        if !deletion.is_attached && self.checkpoint.phase == Phase::Streaming {
            self.attach(&deletion).await?;
        }
        self.writer.call(deletion.lease, LeaseCall::Revoke).await?;
        self.checkpoint.finish_deletion();
        let written = self.note(Vec::new()).await?;
        tracing::debug!(index = %deletion.index, "deleted the keys of an entry by a lease");
        Ok(written)
    }

    async fn attach(&mut self, deletion: &Deletion) -> Result<(), WriteError> {
        let lease = deletion.lease;
        let Some(doomed) = self.doomed(deletion).await? else {
            self.checkpoint.phase = Phase::BY_CONTENT;
            return self.note(Vec::new()).await.map(drop);
        };
        self.writer.call(lease, LeaseCall::Grant(TTL)).await?;
        // A key that is gone already needs no deleting.
        let mut attaching = Attaching::new(doomed.into_iter().map(|key| (key, lease)).collect());
        while let Some(puts) = attaching.next_puts() {
            attaching.settle(self.note(puts).await.map(drop))?;
        }
        if let Some(deletion) = &mut self.checkpoint.deletion {
            deletion.is_attached = true;
        }
        self.note(Vec::new()).await.map(drop)
    }

    /// The standby's keys that are to go, ascending; None if the journals are damaged.
    async fn doomed(&mut self, deletion: &Deletion) -> Result<Option<Vec<Bytes>>, WriteError> {
        let mut deletes = Vec::new();
        for number in self.checkpoint.ledger.next_journal..deletion.next_journal {
            let key = reserved::ledger_journal(&self.options.stream, number);
            let record = self.writer.value(&key).await?.unwrap_or_default();
            match deletes_of(&key, number, &record) {
                Ok(ranges) => deletes.extend(ranges),
                Err(damaged) => {
                    tracing::error!(error = %damaged, "a snapshot of the primary is needed");
                    return Ok(None);
                }
            }
        }
        let (deletes, scope) = (deletes.iter(), &self.options.scope);
        let ranges = deletes
            .flat_map(|range| scope.ranges_to_standby(range))
            .collect();
        self.keys_in(&ranges).await.map(Some)
    }

    /// The keys in these ranges. Keys between them are read, too, but for
    /// long stretches.
    async fn keys_in(&mut self, ranges: &RangeSet) -> Result<Vec<Bytes>, WriteError> {
        let mut keys = Vec::new();
        for part in self.options.scope.standby_ranges() {
            let inside = ranges.iter().filter_map(|range| range.intersection(part));
            let Some(hull) = inside.reduce(|hull, range| hull.hull(&range)) else {
                continue;
            };
            let mut pager = Pager::new(hull, PageSize::Keys(KEYS_AT_ONCE));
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

    /// Writes with the checkpoint.
    pub(super) async fn note(&mut self, writes: Vec<Write>) -> Result<Written, WriteError> {
        self.checkpoint.batch += 1;
        self.checkpoint.time = unix_now();
        // This transaction and the end of the lease make events in revisions of their own.
        let reached = self.writer.written_at().unwrap_or_default() + 2;
        self.checkpoint
            .note_merged(self.checkpoint.revision, reached);
        let Some(writes) = nest(writes, list_max(self.txn_ops_max)) else {
            let why = "keys to delete".to_owned();
            return Err(WriteError::Refused(Failure::TooManyOps(why)));
        };
        self.writer.write(writes, self.checkpoint.encode()).await
    }
}

impl<S: Standby + Leases> Replica<S> {
    /// Writes an entry whose size the standby has `refused`, if the entry only deletes.
    pub(super) async fn delete_by_lease(
        &mut self,
        batch: &Batch,
        refused: Failure,
    ) -> Result<Written, CommitError> {
        let (change, scope) = (batch.change(), &self.options.scope);
        let only_deletes = change.has_writes(scope) && !change.has_puts(scope);
        let entry = batch.updates().last().filter(|_| only_deletes);
        let Some((UpdateOrigin::Entry(term, fingerprint), position)) =
            entry.map(|entry| (entry.origin, entry.position))
        else {
            return Err(CommitError::TooLarge(refused));
        };
        let digest_key = self.pipeline.state().digest_key();
        let mut record = self.ledger.journals_ahead(change.clone(), digest_key);
        let mut checkpoint = self.checkpoint.clone();
        checkpoint.releases = batch.releases.or(checkpoint.releases);
        let deletion = Deletion {
            lease: Deletion::lease_of(position.index, checkpoint.writer),
            is_attached: false,
            index: position.index,
            term,
            fingerprint,
            revision: position.revision,
            next_journal: record.place.next_journal,
        };
        let mut deleting = Deleting {
            writer: &mut self.writer,
            options: &self.options,
            txn_ops_max: self.txn_ops_max,
            checkpoint,
        };
        let mut journals = std::mem::take(&mut record.puts).into_iter().peekable();
        while let Some((key, journal)) = journals.next() {
            // Nothing counts before all of them are there.
            if journals.peek().is_none() {
                deleting.checkpoint.deletion = Some(deletion.clone());
            }
            deleting.note(vec![Write::put(key, journal)]).await?;
        }
        let written = deleting.finish().await?;
        let checkpoint = deleting.checkpoint;
        if checkpoint.index != position.index {
            return Err(CommitError::Unfinished(position.index));
        }
        self.ledger.recorded(record);
        let before = std::mem::replace(&mut self.checkpoint, checkpoint);
        self.report_merged(&before);
        // Those before it were ours, too.
        self.at = self.at.max(written.revision - 1);
        self.note_revision(written.revision);
        Ok(written)
    }
}
