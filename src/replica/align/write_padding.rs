//! Writes the padding of a running instance, one round at a time.

use etcd_syncer_base::etcd::ids::Revision;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::standby::{Auth, Leases, Standby};
use crate::{FollowEnd, Replica, WriteError};

impl<S: Standby + Auth + Leases> Replica<S> {
    /// Writes one round of padding.
    pub(crate) async fn pad_or_stop(&mut self, stop: &CancellationToken) -> Result<(), FollowEnd> {
        let began = Instant::now();
        let owed = self.owed_revisions().max(0);
        let count = self.padding.next_round(self.checkpoint.revision, owed);
        let to = self.aligner.standby_revision() + count;
        stop.run_until_cancelled(self.pad(to)).await.transpose()?;
        self.padding.record_duration(began.elapsed(), self.writer.standby().chain_len_max());
        self.compact_padding().await;
        self.publish_progress();
        Ok(())
    }

    pub(crate) fn owed_revisions(&self) -> i64 {
        self.aligner.owed_revisions(&self.checkpoint).unwrap_or(0)
    }

    /// Keeps millions of padding revisions from filling the standby. Only merged revisions are
    /// compacted, which no client will read.
    async fn compact_padding(&mut self) {
        let revision = Revision(self.aligner.standby_revision());
        let is_merged = self.checkpoint.merged().is_some_and(|merged| merged.last >= revision);
        if self.options.compaction.follows() && is_merged && self.padding.take_compaction_due() {
            self.compact_at(revision).await;
        }
    }
}

impl<S: Standby> Replica<S> {
    /// Raises the standby's revision to `to`, unless it has reached that.
    pub(crate) async fn pad(&mut self, to: i64) -> Result<(), WriteError> {
        let before = self.aligner.standby_revision();
        if before >= to {
            return Ok(());
        }
        let began = Instant::now();
        let now = self.writer.raise_revision(&self.options.stream, to).await?;
        self.aligner.note_padded(now);
        tracing::debug!(before, now, took = ?began.elapsed(), "padded the revision");
        Ok(())
    }
}
