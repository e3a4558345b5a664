//! The steps of a promotion that keep the standby's own history from misleading clients.
//!
//! The standby is compacted past the merged revisions, so that reads and watches at them fail with
//! "compacted". The keys that `revision_diff` selects are put again with their current values.

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{LeaseId, Revision};
use etcd_syncer_base::etcd::lock_key::{in_rounds, queue_of};

use super::Promoting;
use super::write_repairs::Events;
use crate::WriteError;
use crate::promotion::revision_diff::{KeyDifferences, RevisionDiff, Rewrite};
use crate::promotion::revision_scan::{Expected, RevisionScan};
use crate::standby::{Standby, compact_within_quota};
use crate::writer::lease_attach::LeaseAttacher;

/// The puts that correct the keys' revisions.
#[derive(Debug)]
pub struct Correction(RevisionDiff);

impl<S: Standby> Promoting<S> {
    /// The leased keys that have another create revision in an aligned standby.
    pub fn lost_locks(&self) -> &[Bytes] {
        &self.lost_locks
    }

    /// What the planned correction leaves different.
    pub fn key_differences(&self) -> KeyDifferences {
        self.key_differences
    }

    /// Takes over a scan from before the promotion.
    pub fn set_revision_scan(&mut self, scan: RevisionScan) {
        self.scan = scan;
    }

    /// Finds the keys whose revisions could mislead a client. The standby must have reached `seen`,
    /// the highest revision that clients have seen.
    pub async fn plan_correction(&mut self, seen: i64) -> Result<Correction, WriteError> {
        let last = self.record.checkpoint.revision;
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
        self.key_differences = diff.differences;
        Ok(Correction(diff))
    }

    /// Returns the number of puts.
    pub async fn rewrite_keys(
        &mut self,
        Correction(diff): Correction,
    ) -> Result<usize, WriteError> {
        let checkpoint = &mut self.record.checkpoint;
        let is_lossless = checkpoint.is_aligned() && self.seen == checkpoint.revision.0;
        if diff.rewrite == Rewrite::InBulk {
            // The compaction past the merged revisions then cancels every watch.
            checkpoint.note_merged(checkpoint.revision, self.seen + 1);
        }
        if checkpoint.is_aligned() {
            self.record.strayed_keys = diff.misaligned_leased_keys.len() as u64;
            self.lost_locks = diff.misaligned_leased_keys;
        }
        self.record.rewritten_keys = self.record.rewritten_keys.max(diff.merged_keys);
        let count = diff.bulk_puts.len() + diff.ordered_puts.len();
        let can_resume = is_lossless && diff.rewrite == Rewrite::InOrder;
        // Kubernetes expects one object for each revision of a resumed watch.
        let ordered = in_rounds(diff.ordered_puts, |key| (!can_resume).then(|| queue_of(key)));
        let rounds = std::iter::once(diff.bulk_puts).chain(ordered).map(without_leases);
        let events = if can_resume { Events::Shown } else { Events::Hidden };
        self.put_again(&mut LeaseAttacher::in_rounds(rounds), events).await?;
        Ok(count)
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
