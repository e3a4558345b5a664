//! `Aligner` tracks the standby's revision against the primary's, decides when a backlog is merged,
//! and writes the padding that a merge leaves owed.

use std::time::Duration;

use etcd_syncer_base::etcd::ids::{LeaseId, Revision};
use etcd_syncer_model::ledger::checkpoint::{Checkpoint, Numbering};
use etcd_syncer_model::pipeline::Alignment;
use etcd_syncer_model::pipeline::plan::Batch;
use etcd_syncer_model::pipeline::resolve::{Change, Row};
use etcd_syncer_model::pipeline::scope::Scope;
use tokio::time::Instant;

use super::merge_policy::{BacklogSample, Decision, MergePolicy, ReplayLimit};
use super::missing_revisions::{ALIGNED_GAP_MAX, OUT_OF_REACH};
use super::padding::Padding;
use crate::errors::write_error::WriteError;
use crate::standby::Standby;
use crate::writer::exactly_once_writer::StreamWriter;

/// The most padding (about half a second) that is written so that a leased key gets the primary's
/// create revision. If more is owed, the key gets a different one, and a lock based on that key
/// would be lost in a switchover.
pub(super) const PADDED_FOR_LEASE_MAX: i64 = 5_000;

/// A standby that other clients' writes put further ahead than this stops being aligned.
pub(crate) const AHEAD_MAX: i64 = 1_000;

/// The limit on exact replay while a command is waiting.
pub const HURRIED_REPLAY_MAX: Duration = Duration::from_secs(1);

/// Merges with fewer exact revisions between them are logged as one.
const EXACT_AGAIN: i64 = 100;

#[derive(Debug)]
pub(crate) struct Aligner {
    /// The standby's last known revision.
    standby_revision: i64,
    /// Revisions created by other clients, capped at the standby's lead over the primary.
    foreign_revisions: i64,
    /// The known number of leased keys whose create revision differs from the primary's.
    misaligned_leased_keys: usize,
    exact_replay_max: ReplayLimit,
    merge_policy: MergePolicy,
    /// The start of a merge has been logged, and its end has not.
    is_merge_logged: bool,
    padding: Padding,
}

impl Aligner {
    pub(crate) fn new(standby_revision: i64, exact_replay_max: ReplayLimit) -> Self {
        Self {
            standby_revision,
            foreign_revisions: 0,
            misaligned_leased_keys: 0,
            exact_replay_max,
            merge_policy: MergePolicy::default(),
            is_merge_logged: false,
            padding: Padding::default(),
        }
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

    /// Decides whether a backlog is written exactly, merged, or merged fully. `is_hurried` costs a
    /// request, and is awaited only if the decision depends on it.
    pub(super) async fn decide_merge(
        &mut self,
        backlog: BacklogSample,
        chain_len_max: usize,
        is_hurried: impl Future<Output = bool>,
    ) -> Decision {
        self.merge_policy.note_chain_len_max(chain_len_max);
        let (reason, limit) = match self.merge_policy.decide(backlog, self.exact_replay_max) {
            Decision::TooLong(limit) => ("would take longer than --exact-replay-max", limit),
            Decision::Takes(time) if time > HURRIED_REPLAY_MAX && is_hurried.await => {
                ("would delay a promotion or a shutdown", HURRIED_REPLAY_MAX)
            }
            Decision::Takes(_) | Decision::Exact => return Decision::Exact,
            merged @ (Decision::Merged | Decision::MergedFully) => return merged,
        };
        if !self.merge_policy.is_recent() {
            let waiting = backlog.known;
            tracing::warn!(
                waiting,
                ?limit,
                "merging the backlog: replaying each revision separately {reason}"
            );
        }
        self.merge_policy.begin();
        Decision::Merged
    }

    /// Records the rate of exact replay, from `entries` that were written since `started`.
    pub(crate) fn note_exact_write(&mut self, entries: usize, started: Instant) {
        let now = Instant::now();
        let took = started.elapsed();
        self.merge_policy.note_exact(now, entries, took);
    }

    /// Like [`Self::note_exact_write`], for merged revisions.
    pub(crate) fn note_merged_write(&mut self, entries: usize, started: Instant) {
        let now = Instant::now();
        let took = started.elapsed();
        self.merge_policy.note_merged(now, entries, took);
    }

    /// Records that a snapshot has replaced the backlog.
    pub(crate) fn end_backlog(&mut self) {
        self.merge_policy.end();
    }

    /// Writes the padding that precedes a batch which must get its exact revision.
    pub(crate) async fn pad_before(
        &mut self,
        writer: &mut StreamWriter<impl Standby>,
        stream: &str,
        checkpoint: &Checkpoint,
        batch: &Batch,
    ) -> Result<(), WriteError> {
        match padding_target(checkpoint, batch, self.standby_revision) {
            Some(to) => self.pad(writer, stream, to).await,
            None => Ok(()),
        }
    }

    /// Writes one round of padding revisions, but none of the last `reserve` that are owed.
    pub(super) async fn pad_owed(
        &mut self,
        writer: &mut StreamWriter<impl Standby>,
        stream: &str,
        checkpoint: &Checkpoint,
        reserve: i64,
    ) -> Result<(), WriteError> {
        let began = Instant::now();
        let owed = (self.owed_revisions(checkpoint).unwrap_or(0) - reserve).max(0);
        let count = self.padding.next_round(checkpoint.revision, owed);
        self.pad(writer, stream, self.standby_revision + count).await?;
        self.padding.record_duration(began.elapsed());
        Ok(())
    }

    /// The revision at which to compact the standby, if much padding has accumulated. Only merged
    /// revisions are compacted, which no client will read.
    pub(super) fn take_padding_to_compact(&mut self, checkpoint: &Checkpoint) -> Option<i64> {
        let is_merged = checkpoint.merged()?.last.0 >= self.standby_revision;
        (is_merged && self.padding.take_compaction_due()).then_some(self.standby_revision)
    }

    pub(crate) async fn pad(
        &mut self,
        writer: &mut StreamWriter<impl Standby>,
        stream: &str,
        to: i64,
    ) -> Result<(), WriteError> {
        if self.standby_revision >= to {
            return Ok(());
        }
        let began = Instant::now();
        let before = self.standby_revision;
        self.standby_revision = writer.raise_revision(stream, to).await?;
        let now = self.standby_revision;
        let took = began.elapsed();
        tracing::debug!(before, now, ?took, "padded the revision");
        Ok(())
    }
}

/// The revision to which a standby at `standby_revision` is padded before `batch`. `None` if the
/// batch needs no padding, or too much.
pub(super) fn padding_target(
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
