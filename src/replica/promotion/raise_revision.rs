//! Raises the standby's revision during a promotion, up to a limit, and compacts the history.

use etcd_syncer_model::pipeline::reserved;

use super::Promoting;
use crate::WriteError;
use crate::standby::{Failure, Standby, compact_within_quota};

/// The most revisions that a promotion pads. Padding writes about 4,000 per second.
pub const PADDING_MAX: i64 = 200_000;
/// A failover assumes that clients have seen at least this many revisions that were not replicated.
pub const UNSEEN_REVISIONS: u32 = 5_000;

/// True if a failover would not raise the revision of a standby that is `gap` below the primary.
pub fn is_beyond_padding(gap: i64) -> bool {
    gap.saturating_add(UNSEEN_REVISIONS.into()) >= PADDING_MAX
}

impl<S: Standby> Promoting<S> {
    /// Raises the standby's revision above `seen` and compacts there, so that watches that resume
    /// from a revision of the primary are cancelled instead of hanging. `None` if that would take
    /// too long.
    pub async fn raise_revision(&mut self, seen: i64) -> Result<Option<i64>, WriteError> {
        self.retry(async |this| this.try_raise_revision(seen).await).await
    }

    async fn try_raise_revision(&mut self, seen: i64) -> Result<Option<i64>, Failure> {
        let padding = reserved::padding_key(&self.stream);
        let record = reserved::checkpoint_key(&self.stream);
        let guard = self.writer.written_at().map(|at| (record, at));
        let standby = self.writer.standby();
        // etcd does not cancel a watch that starts exactly at the compact revision, and a watch
        // resumes at `seen + 1`.
        let merged = self.record.checkpoint.merged();
        let to = (seen + 2).max(merged.map_or(0, |merged| merged.required_compaction().0));
        let current = standby.about().await?.revision;
        if to - current > PADDING_MAX {
            return Ok(None);
        }
        let raised = standby.raise_revision(&padding, guard.as_ref(), to).await?;
        if raised < to {
            return Err(Failure::NotApplied("the promotion's record has changed".into()));
        }
        if !self.keeps_history {
            // An earlier step has padded an aligned standby.
            let checkpoint = &self.record.checkpoint;
            let last_write = if checkpoint.is_aligned() { checkpoint.revision.0 } else { current };
            compact_within_quota(standby, raised, last_write).await?;
        }
        self.record.raised_to = raised;
        Ok(Some(raised))
    }
}
