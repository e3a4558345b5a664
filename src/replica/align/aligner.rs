//! `Aligner` tracks the standby's revision against the primary's, and so knows how much padding a
//! merge leaves owed.

use etcd_syncer_base::etcd::ids::{LeaseId, Revision};
use etcd_syncer_model::ledger::checkpoint::{Checkpoint, Numbering};
use etcd_syncer_model::pipeline::Alignment;
use etcd_syncer_model::pipeline::plan::Batch;
use etcd_syncer_model::pipeline::resolve::{Change, Row};
use etcd_syncer_model::pipeline::scope::Scope;

use super::missing_revisions::{ALIGNED_GAP_MAX, OUT_OF_REACH};

/// The most padding (about half a second) that is written so that a leased key gets the primary's
/// create revision. If more is owed, the key gets a different one, and a lock based on that key
/// would be lost in a switchover.
pub(super) const PADDED_FOR_LEASE_MAX: i64 = 5_000;

/// A standby that other clients' writes put further ahead than this stops being aligned.
pub(crate) const AHEAD_MAX: i64 = 1_000;

/// Merges with fewer exact revisions between them are logged as one.
const EXACT_AGAIN: i64 = 100;

#[derive(Debug, Default)]
pub(crate) struct Aligner {
    /// The standby's last known revision.
    standby_revision: i64,
    /// Revisions created by other clients, capped at the standby's lead over the primary.
    foreign_revisions: i64,
    /// The known number of leased keys whose create revision differs from the primary's.
    misaligned_leased_keys: usize,
    /// The start of a merge has been logged, and its end has not.
    is_merge_logged: bool,
}

impl Aligner {
    pub(crate) fn new(standby_revision: i64) -> Self {
        Self { standby_revision, ..Self::default() }
    }

    pub(crate) fn standby_revision(&self) -> i64 {
        self.standby_revision
    }

    /// True if the standby needs a transaction for each revision of the primary: it is aligned, and
    /// no other stream or client has put it ahead.
    pub(crate) fn needs_every_revision(&self, checkpoint: &Checkpoint) -> bool {
        checkpoint.is_aligned() && self.foreign_revisions <= 0
    }

    pub(crate) fn misaligned_leased_keys(&self) -> usize {
        self.misaligned_leased_keys
    }

    /// The checkpoint's primary revision minus the standby's revision: negative if the standby is
    /// ahead. `None` if the standby is not aligned.
    pub(super) fn owed_revisions(&self, checkpoint: &Checkpoint) -> Option<i64> {
        let aligned = checkpoint.is_aligned();
        aligned.then_some(checkpoint.revision.0 - self.standby_revision)
    }

    /// Ends the alignment of a standby at `standby_revision` that owes more padding than a running
    /// instance would ever write.
    pub(crate) fn limit_gap(checkpoint: &mut Checkpoint, standby_revision: i64) {
        if checkpoint.revision.0 - standby_revision > ALIGNED_GAP_MAX {
            checkpoint.numbering = Numbering::Own;
        }
    }

    /// True if the standby is aligned and needs padding.
    pub(crate) fn needs_padding(&self, checkpoint: &Checkpoint) -> bool {
        self.owed_revisions(checkpoint).is_some_and(|owed| owed > 0)
    }

    /// How the standby's next revision relates to the primary's. `None` if it is not aligned.
    pub(crate) fn alignment(&self, checkpoint: &Checkpoint) -> Option<Alignment> {
        Some(match self.owed_revisions(checkpoint)? {
            ..=0 => Alignment::Next(Revision(self.standby_revision + 1)),
            1..=PADDED_FOR_LEASE_MAX => Alignment::Behind,
            _ => Alignment::FarBehind,
        })
    }

    /// Records that a transaction at standby revision `at` replaced the checkpoint `before`. Gives
    /// up alignment in `checkpoint` after too many writes by other clients.
    pub(crate) fn note_commit(
        &mut self,
        before: &Checkpoint,
        checkpoint: &mut Checkpoint,
        at: i64,
    ) {
        if before.is_aligned() && !checkpoint.is_aligned() {
            log_too_far_below(checkpoint, at);
        }
        self.log_merge(before, checkpoint);
        self.note_revision(checkpoint, at);
    }

    /// Like [`Self::note_commit`], for the last transaction of a bulk delete.
    pub(crate) fn note_bulk_delete(
        &mut self,
        before: &Checkpoint,
        checkpoint: &mut Checkpoint,
        at: i64,
    ) {
        self.log_merge(before, checkpoint);
        // The preceding revisions belong to the deletion, and must not count as foreign writes.
        self.standby_revision = self.standby_revision.max(at - 1);
        self.note_revision(checkpoint, at);
    }

    fn note_revision(&mut self, checkpoint: &mut Checkpoint, at: i64) {
        let foreign = at - self.standby_revision - 1;
        self.standby_revision = at;
        let ahead = self.owed_revisions(checkpoint).map_or(0, |owed| -owed).max(0);
        if ahead > 0 {
            let index = checkpoint.index;
            let primary = checkpoint.revision;
            tracing::debug!(%index, %primary, standby = at, ahead, "the standby is ahead");
        }
        // A snapshot installation can also put the standby ahead. In both cases, merging revisions
        // absorbs the lead.
        self.foreign_revisions = (self.foreign_revisions + foreign).min(ahead);
        if self.foreign_revisions > AHEAD_MAX {
            tracing::warn!(
                standby = at,
                primary = %checkpoint.revision,
                "other clients write to the standby: it is no longer aligned with the primary's \
                 revisions, so clients will notice a failover or switchover"
            );
            checkpoint.numbering = Numbering::Own;
        }
    }

    /// Logs the start and the end of a merge.
    fn log_merge(&mut self, before: &Checkpoint, checkpoint: &Checkpoint) {
        let Some(merged) = checkpoint.merged() else {
            return;
        };
        if !self.is_merge_logged && before.merged() != Some(merged) {
            self.is_merge_logged = true;
            tracing::info!(
                event = "merging-revisions",
                after = %before.revision,
                "merging revisions: a promotion will compact the standby past them"
            );
        } else if self.is_merge_logged && self.standby_revision >= merged.last.0 + EXACT_AGAIN {
            self.is_merge_logged = false;
            tracing::info!(after = %merged.last, "revisions are no longer merged");
        }
    }

    /// Counts the leased keys that standby revision `at` created, but that have a different create
    /// revision on the primary. `before` is the checkpoint that precedes the change.
    pub(crate) fn count_misaligned_keys(
        &mut self,
        before: &Checkpoint,
        scope: &Scope,
        change: &Change,
        at: i64,
    ) {
        if !before.is_aligned() {
            return;
        }
        let misaligned = change.puts.iter().filter(|(key, Row { meta, .. })| {
            let is_new = meta.created > before.revision && meta.created.0 != at;
            is_new && meta.lease != LeaseId(0) && scope.contains(key)
        });
        let count = misaligned.count();
        if count > 0 {
            self.misaligned_leased_keys += count;
            tracing::debug!(
                standby = at,
                strayed = count,
                "keys with a lease have different create revisions in the standby"
            );
        }
    }

    /// Replaces the count from the start of an audit pass with the pass's own. Keys that got a
    /// different create revision during the pass may be counted twice, until the next pass.
    pub(crate) fn recount_misaligned_keys(&mut self, at_start: usize, audited: usize) {
        self.misaligned_leased_keys = audited + self.misaligned_leased_keys - at_start;
    }

    /// Records that padding has raised the standby to `revision`.
    pub(super) fn note_padded(&mut self, revision: i64) {
        self.standby_revision = revision;
    }
}

/// The revision to which a standby at `standby_revision` is padded before `batch`. `None` if the
/// batch needs no padding, or too much.
pub(crate) fn padding_target(
    checkpoint: &Checkpoint,
    batch: &Batch,
    standby_revision: i64,
) -> Option<i64> {
    let needed = batch.needs_revision().filter(|_| checkpoint.is_aligned())?;
    let missing = needed.0 - 1 - standby_revision;
    (1..=PADDED_FOR_LEASE_MAX).contains(&missing).then_some(needed.0 - 1)
}

fn log_too_far_below(checkpoint: &Checkpoint, standby_revision: i64) {
    tracing::warn!(
        event = "alignment-lost",
        standby = standby_revision,
        primary = %checkpoint.revision,
        "the standby is too far below the primary's revision to stay aligned: unless you seed it \
         again, {OUT_OF_REACH}"
    );
}
