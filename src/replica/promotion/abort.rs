//! Turns an unfinished promotion back into a checkpoint, so that replication can resume.

use etcd_syncer_base::exit::Fatal;
use etcd_syncer_model::ledger::checkpoint::{Checkpoint, PromotionStep};

use super::{Promoting, users};
use crate::align::aligner::AHEAD_MAX;
use crate::standby::{Auth, Standby};

impl<S: Standby + Auth> Promoting<S> {
    /// Aborts the promotion and restores the checkpoint, so that replication can resume. `own_user`
    /// is the stream's user, if it has a password. Returns true if a snapshot of the primary is
    /// needed to restore keys whose leases expired.
    ///
    /// # Errors
    /// If another process has resumed the promotion, or the standby rejects a request. The
    /// promotion can then be aborted again, or finished.
    pub async fn abort(mut self, own_user: Option<&str>) -> Result<bool, Fatal> {
        self.restore_saved_candidates().await?;
        // No instance has written this checkpoint.
        let mut checkpoint = Checkpoint { holder: None, ..self.record.checkpoint.clone() };
        if self.record.step > PromotionStep::Fenced && self.detach_keys().await? > 0 {
            checkpoint.request_resync();
        }
        if let Some(own_user) = own_user.filter(|_| !self.scope.is_shared()) {
            users::restore_stream_user(self.writer.standby(), own_user).await?;
        }
        // The revision may have been raised and compacted before the record was updated.
        let at = self.writer.written_at().unwrap_or_default();
        if at > checkpoint.revision.0 + AHEAD_MAX {
            checkpoint.note_merged(checkpoint.revision, at);
        }
        checkpoint.writer = fastrand::u64(1..);
        checkpoint.batch = 0;
        self.writer.write(Vec::new(), checkpoint.encode()).await?;
        Ok(checkpoint.resync || checkpoint.is_by_content())
    }
}
