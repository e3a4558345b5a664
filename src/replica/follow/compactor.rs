//! `Compactor` replicates the primary's compactions, at the standby's corresponding revisions.

use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_model::pipeline::plan::{CompactionPolicy, RevisionMap};

use crate::standby::{Standby, compact_within_quota};

#[derive(Debug)]
pub(crate) struct Compactor {
    policy: CompactionPolicy,
    revision_map: RevisionMap,
    /// The primary's last compact revision that was replicated to the standby.
    compacted: Revision,
}

impl Compactor {
    /// Starts at a checkpoint, whose primary revision corresponds to `standby_revision`.
    pub(crate) fn new(
        policy: CompactionPolicy,
        checkpoint: &Checkpoint,
        standby_revision: i64,
    ) -> Self {
        Self {
            policy,
            revision_map: RevisionMap::new(checkpoint.revision, standby_revision),
            compacted: checkpoint.compact_revision,
        }
    }

    /// Records the standby revision at which `checkpoint` was written. Returns the standby revision
    /// that corresponds to the checkpoint's compact revision, if that compaction is due.
    pub(crate) fn plan(&mut self, checkpoint: &Checkpoint, written_at: Option<i64>) -> Option<i64> {
        let primary = checkpoint.compact_revision;
        if let Some(revision) = written_at {
            self.revision_map.note(checkpoint.revision, revision);
        }
        if primary <= self.compacted || !self.policy.follows() {
            return None;
        }
        let Some(standby) = self.revision_map.compact(primary) else {
            self.compacted = primary;
            return None;
        };
        Some(standby)
    }

    /// True if the standby was compacted. A failed compaction stays due, unless permission was
    /// denied.
    pub(crate) async fn compact(
        &mut self,
        standby: &mut impl Standby,
        checkpoint: &Checkpoint,
        revision: i64,
    ) -> bool {
        match compact_within_quota(standby, revision, revision).await {
            Ok(()) => {
                self.compacted = checkpoint.compact_revision;
                true
            }
            Err(failure) if failure.is_permission_denied() => {
                self.compacted = checkpoint.compact_revision;
                tracing::warn!(
                    error = %failure,
                    "cannot compact the standby, so its database keeps growing"
                );
                false
            }
            Err(failure) => {
                tracing::debug!(error = %failure, revision, "compaction of the standby failed");
                false
            }
        }
    }
}
