//! Compacts the standby while it gets the revisions of a snapshot: to keep it within its quota, and
//! to hide the revisions that a reconstruction has made up.

use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_model::ledger::checkpoint::{Checkpoint, Merged};

use crate::Replica;
use crate::standby::{Space, Standby, compact_within_quota};

/// What etcd stores for a checkpoint and its share of the ledger.
const LINK_BYTES: u64 = 400;
/// What is written between two compactions, unless the quota is short or the database large.
const USUAL_BYTES: u64 = 64 << 20;

#[derive(Debug, Default)]
pub(super) struct Room {
    /// The primary's compact revision, below which the standby's revisions are made up.
    compacted: Revision,
    may_compact: bool,
    /// What may be stored until the space is checked again.
    bytes: u64,
    /// The standby was compacted before it had reached `compacted`.
    is_hiding_unfinished: bool,
}

impl Room {
    pub(super) fn note_stored(&mut self, bytes: u64) {
        self.bytes = self.bytes.saturating_sub(bytes);
    }

    pub(super) fn note_link(&mut self) {
        self.note_stored(LINK_BYTES);
    }

    pub(super) fn note_padding(&mut self, revisions: i64) {
        self.note_stored(Space::taken_by(revisions.unsigned_abs() * Space::RECORD_BYTES));
    }

    pub(super) fn is_used_up(&self) -> bool {
        self.bytes == 0
    }
}

/// Each compaction scans the whole database, and frees its pages only while the next part is
/// written.
fn bytes_until_check(space: Option<Space>) -> u64 {
    space.map_or(USUAL_BYTES, |space| (space.used / 4).max(USUAL_BYTES).min(space.free() / 8 + 1))
}

impl<S: Standby> Replica<S> {
    pub(super) async fn measure_room(&mut self, compacted: Revision) -> Room {
        // A cluster that is being filled or overwritten has no history that another tool manages.
        let is_new =
            self.options.scope.is_whole() && self.checkpoint.index <= Checkpoint::REJOIN_INDEX;
        Room {
            compacted,
            may_compact: self.options.compaction.follows() || is_new,
            bytes: bytes_until_check(self.space().await),
            is_hiding_unfinished: false,
        }
    }

    /// Compacts the revisions that are made up, and the primary's own if the standby is half full.
    /// False if that is needed and impossible.
    pub(super) async fn make_room(&mut self, room: &mut Room) -> bool {
        let space = self.space().await;
        room.bytes = bytes_until_check(space);
        let is_half_full = space.is_some_and(|space| space.free() < space.used);
        let revision = Revision(self.aligner.standby_revision());
        let is_history = revision > room.compacted;
        if is_history && !is_half_full {
            return true;
        }
        let is_compacted = room.may_compact && self.compact_at(revision).await;
        if is_compacted && is_history {
            self.merge_before(revision);
        }
        is_compacted || !is_half_full
    }

    /// Compacts the standby as the primary is compacted, or else leaves that to a promotion.
    pub(super) async fn hide_reconstruction(&mut self, room: &mut Room) {
        if room.compacted <= self.checkpoint.revision {
            return;
        }
        let revision = room.compacted.min(Revision(self.aligner.standby_revision()));
        if room.may_compact && self.compact_at(revision).await {
            room.is_hiding_unfinished = revision < room.compacted;
        } else {
            self.merge_before(room.compacted);
        }
    }

    /// Hides the last revision but one of a snapshot that has no history at all.
    pub(super) async fn finish_hiding(&mut self, room: &Room) {
        if room.is_hiding_unfinished && !self.compact_at(room.compacted).await {
            self.merge_before(room.compacted);
        }
    }

    fn merge_before(&mut self, revision: Revision) {
        let last = Revision(revision.0 - 1);
        let first = last.min(Revision(self.checkpoint.revision.0 + 1));
        self.checkpoint.add_merged(Merged { first, last });
    }

    /// False if the compaction has failed, or would hide stray writes that are not yet saved.
    pub(crate) async fn compact_at(&mut self, Revision(revision): Revision) -> bool {
        let standby = self.writer.standby();
        if !self.stray_repair.may_compact(standby.client(), &self.options, revision).await {
            return false;
        }
        let compacted = compact_within_quota(standby, revision, revision).await;
        compacted
            .inspect_err(|error| tracing::warn!(%error, revision, "cannot compact the standby"))
            .is_ok()
    }

    /// `None` without a quota, and if the standby does not report it to this user or at this time.
    async fn space(&mut self) -> Option<Space> {
        let cluster = self.writer.standby().client()?;
        let status = cluster.try_status().await;
        let status =
            status.inspect_err(|error| tracing::debug!(%error, "cannot read the standby's size"));
        Space::of(cluster, &status.ok()?).await
    }
}
