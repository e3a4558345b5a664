//! The steps of a promotion that keep merged revisions from misleading the clients of an aligned
//! standby.
//!
//! The standby is compacted past the merged revisions, so that reads and watches at them fail with
//! "compacted".
//!
//! A key that the primary wrote at revision 11 may have mod revision 12 in the standby. A client
//! that resumes from a later revision would never learn that, and its compare-and-swap would fail
//! forever. So each such key is rewritten with its current value. Each gets its own revision,
//! because Kubernetes expects one object per revision.

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::LeaseId;

use super::{PADDING_MAX, Promoting};
use crate::WriteError;
use crate::lease_attach::LeaseAttacher;
use crate::promotion::revision_diff::RevisionDiff;
use crate::promotion::revision_scan::{Expected, RevisionScan};
use crate::standby::{Standby, compact_within_quota};

/// Up to this many keys get one revision each, which takes about a second. More keys are written
/// together and compacted with the merged revisions, which cancels every watch.
pub(super) const ONE_BY_ONE_MAX: usize = 1_000;

impl<S: Standby> Promoting<S> {
    /// The leased keys that have another create revision in an aligned standby.
    pub fn lost_locks(&self) -> &[Bytes] {
        &self.lost_locks
    }

    /// Takes over a scan from before the promotion.
    pub fn set_revision_scan(&mut self, scan: RevisionScan) {
        self.scan = scan;
    }

    /// Pads an aligned standby to the primary's revision, and rewrites each key whose mod revision
    /// differs from the primary's. Returns their number. Leased keys are skipped, because attaching
    /// rewrites them. If clients may have `seen` a revision that was not replicated, no watch can
    /// resume.
    pub async fn rewrite_merged_keys(&mut self, seen: i64) -> Result<usize, WriteError> {
        let last = self.record.checkpoint.revision;
        let can_watches_resume = seen == last.0;
        // Pad past `seen`, so that no key gets a mod revision that a client associates with a lost
        // value.
        let to = if seen - last.0 <= PADDING_MAX { seen } else { last.0 };
        let at = self.writer.raise_revision(&self.stream, to).await?;
        if self.record.checkpoint.merged().is_none() {
            return Ok(0);
        }
        let scan = self.retry(async |this| {
            let expected = Expected {
                stream: &this.stream,
                scope: &this.scope,
                checkpoint: &this.record.checkpoint,
                state: &this.state,
            };
            this.scan.update(this.writer.standby(), expected, last).await
        });
        let RevisionDiff { keys, with_other_history, misaligned_leased_keys } = scan.await?;
        let count = keys.len();
        self.record.strayed_keys = misaligned_leased_keys.len() as u64;
        self.lost_locks = misaligned_leased_keys;
        let differing = count as u64 + with_other_history;
        self.record.rewritten_keys = self.record.rewritten_keys.max(differing);
        let keys = keys.into_iter().map(|key| (key, LeaseId(0)));
        if can_watches_resume && count <= ONE_BY_ONE_MAX {
            for key in keys {
                self.put_leases(vec![key]).await?;
            }
        } else {
            self.rewrite_in_bulk(keys.collect(), at).await?;
        }
        Ok(count)
    }

    /// Rewrites keys in as few transactions as possible. `at` is the standby's revision beforehand.
    async fn rewrite_in_bulk(
        &mut self,
        keys: Vec<(Bytes, LeaseId)>,
        at: i64,
    ) -> Result<(), WriteError> {
        let step = self.record.step;
        let last = self.record.checkpoint.revision;
        let mut attacher = LeaseAttacher::new(keys);
        while let Some(puts) = attacher.next_puts() {
            let next = at.max(self.writer.written_at().unwrap_or_default()) + 1;
            self.record.checkpoint.note_merged(last, next);
            attacher.handle_result(self.write_step(step, puts).await)?;
        }
        Ok(())
    }

    /// Compacts the standby past its merged revisions, unless `raise_revision` has done so. Returns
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
