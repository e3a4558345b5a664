//! The steps of a promotion that keep the standby's own history from misleading clients.
//!
//! The standby is compacted past the merged revisions, so that reads and watches at them fail with
//! "compacted". The keys that `revision_diff` selects are put again with their current values.

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{LeaseId, Revision};
use etcd_syncer_base::etcd::lock_key::{in_rounds, split_key};

use super::Promoting;
use crate::WriteError;
use crate::lease_attach::LeaseAttacher;
use crate::promotion::revision_diff::{KeyDifferences, RevisionDiff, Rewrite};
use crate::promotion::revision_scan::{Expected, RevisionScan};
use crate::standby::{Standby, compact_within_quota};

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
        let RevisionDiff { puts, rewrite, merged_keys, differences, misaligned_leased_keys } =
            scan.await?;
        if is_aligned {
            self.record.strayed_keys = misaligned_leased_keys.len() as u64;
            self.lost_locks = misaligned_leased_keys;
        }
        self.record.rewritten_keys = self.record.rewritten_keys.max(merged_keys);
        self.key_differences = differences;
        let count = puts.len();
        match rewrite {
            // Kubernetes expects one object for each revision of a watch.
            Rewrite::InOrder if is_aligned && seen == last.0 => {
                for key in puts {
                    self.put_leases(vec![(key, LeaseId(0))]).await?;
                }
            }
            Rewrite::InOrder => {
                for round in in_rounds(puts, queue_of) {
                    self.put_together(round, seen).await?;
                }
            }
            Rewrite::InBulk => {
                self.record.checkpoint.note_merged(last, seen + 1);
                self.put_together(puts, seen).await?;
            }
        }
        Ok(count)
    }

    /// Puts keys in as few transactions as possible, whose revisions count as merged.
    async fn put_together(&mut self, keys: Vec<Bytes>, seen: i64) -> Result<(), WriteError> {
        let step = self.record.step;
        let last = self.record.checkpoint.revision;
        let mut attacher =
            LeaseAttacher::new(keys.into_iter().map(|key| (key, LeaseId(0))).collect());
        while let Some(puts) = attacher.next_puts() {
            let next = seen.max(self.writer.written_at().unwrap_or_default()) + 1;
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

/// What the keys share whose puts must not be in one transaction.
fn queue_of(key: &Bytes) -> Bytes {
    let (directory, _) = split_key(key);
    if directory.is_empty() { key.clone() } else { key.slice_ref(directory) }
}
