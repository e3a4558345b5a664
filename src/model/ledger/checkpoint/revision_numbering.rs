//! Tracks in the checkpoint whether the standby is aligned with the primary's revisions, and where
//! its history differs. Pure.

use etcd_syncer_base::etcd::ids::Revision;

use super::{Checkpoint, Merged, Numbering};

impl Checkpoint {
    pub fn is_aligned(&self) -> bool {
        self.numbering != Numbering::Own
    }

    pub fn merged(&self) -> Option<Merged> {
        match self.numbering {
            Numbering::Aligned { merged, .. } => merged,
            Numbering::Own => None,
        }
    }

    /// Extends the merged range of an aligned standby by these revisions.
    pub fn add_merged(&mut self, more: Merged) {
        if let Numbering::Aligned { merged, .. } = &mut self.numbering {
            *merged = Some(more.union_with(*merged));
        }
    }

    /// Marks as merged the revisions of a transaction that leads from the primary's revision `from`
    /// to this checkpoint, and commits at the standby's revision `at`.
    pub fn note_merged(&mut self, from: Revision, at: i64) {
        self.add_merged(Merged::between(from, self.revision, at));
    }

    /// Sets the standby's revision at which this record is expected to commit.
    pub fn expect_commit_at(&mut self, at: i64) {
        if let Numbering::Aligned { meant_for, .. } = &mut self.numbering {
            *meant_for = Some(at);
        }
    }

    /// Takes the standby's revision at which this record committed. If that is not the expected
    /// one, another client's write has shifted the history, and the affected revisions are marked
    /// as merged.
    pub fn note_committed_at(&mut self, at: i64) {
        if let Numbering::Aligned { meant_for, .. } = &mut self.numbering
            && let Some(meant) = meant_for.take().filter(|meant| *meant != at)
        {
            self.note_merged(Revision(meant - 1), at);
        }
    }

    /// True if the primary has not yet compacted the revisions that are merged in an aligned
    /// standby.
    pub fn has_uncompacted_merges(&self) -> bool {
        self.merged().is_some_and(|merged| self.compact_revision < merged.required_compaction())
    }
}
