//! Raises the standby's revision during a promotion, and compacts the history.

use etcd_syncer_model::ledger::checkpoint::Numbering;

use super::Promoting;
use super::seen_revisions::SeenRevisions;
use crate::WriteError;
use crate::standby::{Standby, compact_within_quota};

impl<S: Standby> Promoting<S> {
    /// Pads the standby, and returns the highest of the `seen` revisions that it has reached.
    pub async fn pad_to(&mut self, seen: SeenRevisions) -> Result<i64, WriteError> {
        let current = self.writer.written_at().unwrap_or_default();
        let pad = async |to| self.writer.raise_revision(&self.stream, to).await;
        let reached = seen.raise(current, pad).await?;
        if reached < self.record.checkpoint.revision.0 {
            self.record.checkpoint.numbering = Numbering::Own;
        }
        Ok(reached)
    }

    /// Compacts the standby above `reached`, the result of [`Self::pad_to`], so that each watch
    /// that resumes from such a revision is cancelled. Returns the standby's revision.
    pub async fn cancel_watches(
        &mut self,
        seen: SeenRevisions,
        reached: i64,
    ) -> Result<i64, WriteError> {
        let checkpoint = &self.record.checkpoint;
        // etcd does not cancel a watch that starts exactly at the compact revision, and a watch
        // resumes after the last revision that it has seen.
        let merged = checkpoint.merged().map_or(0, |merged| merged.required_compaction().0);
        let to = (reached + 2).max(merged);
        let last_write = self.writer.written_at().unwrap_or_default();
        let raised = self.writer.raise_revision(&self.stream, to).await?;
        if !self.keeps_history {
            self.retry(async |this| compact_within_quota(this.standby(), raised, last_write).await)
                .await?;
        }
        self.record.raised_to = if reached < seen.highest() { 0 } else { raised };
        Ok(raised)
    }
}
