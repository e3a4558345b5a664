//! The steps of a promotion that keep the standby's own history from misleading clients.
//!
//! The standby is compacted past the merged revisions, so that reads and watches at them fail with
//! "compacted". The keys that `revision_diff` selects are put again with their current values.

use std::time::Duration;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{LeaseId, Revision};
use etcd_syncer_base::etcd::lock_key::{in_rounds, queue_of};
use itertools::Itertools as _;
use tokio::time::Instant;

use super::Promoting;
use crate::WriteError;
use crate::promotion::revision_diff::{KeyDifferences, RevisionDiff, Rewrite};
use crate::promotion::revision_scan::{Expected, RevisionScan};
use crate::standby::{Standby, compact_within_quota};
use crate::writer::lease_attach::LeaseAttacher;

/// How long clients wait for puts in order.
const IN_ORDER_FOR: Duration = Duration::from_secs(5);

impl<S: Standby> Promoting<S> {
    /// The leased keys that have another create revision in an aligned standby.
    pub fn lost_locks(&self) -> &[Bytes] {
        &self.lost_locks
    }

    /// What [`Self::rewrite_keys`] could not correct.
    pub fn key_differences(&self) -> KeyDifferences {
        self.key_differences
    }

    /// Takes over a scan from before the promotion.
    pub fn set_revision_scan(&mut self, scan: RevisionScan) {
        self.scan = scan;
    }

    /// Puts the keys again whose revisions could mislead a client, and returns the number of puts.
    /// The standby must have reached `seen`, the highest revision that clients have seen.
    pub async fn rewrite_keys(&mut self, seen: i64) -> Result<usize, WriteError> {
        let last = self.record.checkpoint.revision;
        let is_aligned = self.record.checkpoint.is_aligned();
        self.seen = seen;
        let scan = self.retry(async |this| {
            let expected = Expected {
                stream: &this.stream,
                scope: &this.scope,
                checkpoint: &this.record.checkpoint,
                state: &this.state,
            };
            this.scan.update(this.writer.standby(), expected, last, Revision(seen)).await
        });
        let diff: RevisionDiff = scan.await?;
        if is_aligned {
            self.record.strayed_keys = diff.misaligned_leased_keys.len() as u64;
            self.lost_locks = diff.misaligned_leased_keys;
        }
        self.record.rewritten_keys = self.record.rewritten_keys.max(diff.merged_keys);
        self.key_differences = diff.differences;
        let count = diff.bulk_puts.len() + diff.ordered_puts.len();
        if diff.rewrite == Rewrite::InBulk {
            self.put_in_bulk(diff.bulk_puts).await?;
        }
        let can_resume = diff.rewrite == Rewrite::InOrder && is_aligned && seen == last.0;
        self.put_in_order(diff.ordered_puts, can_resume).await?;
        Ok(count)
    }

    /// Writes the rest in bulk if that takes too long, as with a distant standby.
    async fn put_in_order(&mut self, puts: Vec<Bytes>, can_resume: bool) -> Result<(), WriteError> {
        let began = Instant::now();
        // Kubernetes expects one object for each revision of a resumed watch.
        let mut rounds = in_rounds(puts, |key| (!can_resume).then(|| queue_of(key))).into_iter();
        while began.elapsed() < IN_ORDER_FOR {
            let Some(round) = rounds.next() else {
                return Ok(());
            };
            if can_resume {
                self.put_leases(without_leases(round)).await?;
            } else {
                self.put_together(round).await?;
            }
        }
        let rest = rounds.flatten().counts();
        if rest.is_empty() {
            return Ok(());
        }
        let differences = &mut self.key_differences;
        differences.lower_versions += rest.values().filter(|count| **count > 1).count() as u64;
        differences.reordered_keys += rest.len() as u64;
        self.put_in_bulk(rest.into_keys().collect()).await
    }

    /// The compaction past the merged revisions then cancels every watch.
    async fn put_in_bulk(&mut self, keys: Vec<Bytes>) -> Result<(), WriteError> {
        let checkpoint = &mut self.record.checkpoint;
        checkpoint.note_merged(checkpoint.revision, self.seen + 1);
        self.put_together(keys).await
    }

    /// Puts keys in as few transactions as possible, whose revisions count as merged.
    async fn put_together(&mut self, keys: Vec<Bytes>) -> Result<(), WriteError> {
        let step = self.record.step;
        let last = self.record.checkpoint.revision;
        let mut attacher = LeaseAttacher::new(without_leases(keys));
        while let Some(puts) = attacher.next_puts() {
            let next = self.seen.max(self.writer.written_at().unwrap_or_default()) + 1;
            self.record.checkpoint.note_merged(last, next);
            attacher.handle_result(self.write_step(step, puts).await)?;
        }
        Ok(())
    }

    /// Compacts the standby past its merged revisions, unless `cancel_watches` has done so. Returns
    /// the compact revision.
    pub async fn compact_merged(&mut self) -> Result<Option<i64>, WriteError> {
        let merged = self.record.checkpoint.merged().filter(|_| !self.keeps_history);
        let Some(merged) = merged.filter(|merged| self.record.raised_to <= merged.last.0) else {
            return Ok(None);
        };
        let revision = merged.required_compaction().0;
        self.writer.raise_revision(&self.stream, revision).await?;
        self.retry(async |this| compact_within_quota(this.standby(), revision, revision).await)
            .await?;
        Ok(Some(revision))
    }
}

fn without_leases(keys: Vec<Bytes>) -> Vec<(Bytes, LeaseId)> {
    keys.into_iter().map(|key| (key, LeaseId(0))).collect()
}
