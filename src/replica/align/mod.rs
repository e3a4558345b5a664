//! Keeps an aligned standby at the primary's revision numbers. The directory contains the decision
//! between exact replay and merging, chains of transactions, padding, and deferred entries. The
//! replication loop and snapshot installation call it.
//!
//! ```text
//!   primary  .. 7  8  9  10 11 12 13     one transaction per revision; as a last resort,
//!   standby  .. 7  8  9  -  -  12 13     some are merged, with padding in their place
//! ```
//!
//! Keys are written first and padding afterwards. Until the padding is written, the standby "owes"
//! revisions, and batches continue to be merged. The checkpoint records the merged revisions, and a
//! promotion compacts past them.

pub(super) mod backlog;
pub(super) mod chain;
pub(super) mod deferred_entries;
pub(super) mod exactness;
pub(super) mod merge_policy;
pub(super) mod padding;
pub(super) mod replay_rate;

use std::time::Instant;

use super::{Replica, WriteError};
use crate::etcd::ids::{LeaseId, Revision};
use crate::ledger::checkpoint::Numbering;
use crate::pipeline::Alignment;
use crate::pipeline::plan::Batch;
use crate::pipeline::resolve::{Change, Row};
use crate::standby::{KeyValue, Standby};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RevisionMode {
    /// Keep the primary's revisions, if the standby started with them.
    Same,
    /// Use the standby's own revisions, as few as possible.
    Any,
}

/// The most padding (about half a second) that is written so that a leased key gets the primary's
/// create revision. If more is owed, the key gets a different one, and a lock based on that key
/// would be lost in a switchover.
const PADDED_FOR_LEASE_MAX: i64 = 5_000;

/// A standby that other clients' writes put further ahead than this stops being aligned.
pub(super) const AHEAD_MAX: i64 = 1_000;

impl<S: Standby> Replica<S> {
    /// The checkpoint's primary revision minus the standby's revision: negative if the standby is
    /// ahead. `None` if the standby is not aligned.
    pub(super) fn owed_revisions(&self) -> Option<i64> {
        let aligned = self.checkpoint.is_aligned();
        aligned.then_some(self.checkpoint.revision.0 - self.standby_revision)
    }

    /// True if the standby is aligned and needs padding.
    pub(super) fn needs_padding(&self) -> bool {
        self.owed_revisions().is_some_and(|owed| owed > 0)
    }

    /// How the standby's next revision relates to the primary's. `None` if it is not aligned.
    pub(super) fn alignment(&self) -> Option<Alignment> {
        Some(match self.owed_revisions()? {
            ..=0 => Alignment::Next(Revision(self.standby_revision + 1)),
            1..=PADDED_FOR_LEASE_MAX => Alignment::Behind,
            _ => Alignment::FarBehind,
        })
    }

    /// Records the standby's revision after a transaction, and gives up alignment after too many
    /// writes by other clients.
    pub(super) fn note_revision(&mut self, at: i64) {
        let not_ours = at - self.standby_revision - 1;
        self.standby_revision = at;
        let ahead = self.owed_revisions().map_or(0, |owed| -owed).max(0);
        if ahead > 0 {
            let (index, primary) = (self.checkpoint.index, self.checkpoint.revision);
            tracing::debug!(%index, %primary, standby = at, ahead, "the standby is ahead");
        }
        // A snapshot installation can also put the standby ahead. In both cases, merging revisions
        // absorbs the lead.
        self.foreign_revisions = (self.foreign_revisions + not_ours).min(ahead);
        if self.foreign_revisions > AHEAD_MAX {
            tracing::warn!(
                standby = at,
                primary = %self.checkpoint.revision,
                "others write to the standby: it does not keep the primary's revisions any longer, and \
                 clients will notice when they are moved"
            );
            self.checkpoint.numbering = Numbering::Own;
        }
    }

    /// Counts the leased keys that standby revision `at` created, but that have a different create
    /// revision on the primary. Call before advancing the checkpoint.
    pub(super) fn count_misaligned_keys(&mut self, change: &Change, at: i64) {
        if !self.checkpoint.is_aligned() {
            return;
        }
        let (scope, before) = (&self.options.scope, self.checkpoint.revision);
        let strayed = change.puts.iter().filter(|(key, Row { meta, .. })| {
            let is_new = meta.created > before && meta.created.0 != at;
            is_new && meta.lease != LeaseId(0) && scope.contains(key)
        });
        let strayed = strayed.count();
        if strayed > 0 {
            self.misaligned_leased_keys += strayed;
            tracing::debug!(
                standby = at,
                strayed,
                "keys with a lease have other create revisions"
            );
        }
    }

    /// True if the key is leased and its create revision differs from the primary's.
    pub(super) fn is_misaligned(&self, there: &KeyValue) -> bool {
        let (scope, state) = (&self.options.scope, self.pipeline.state());
        let key = scope.to_primary(&there.key);
        let known = key.and_then(|key| state.key(&key));
        self.checkpoint.is_aligned()
            && known.is_some_and(|known| {
                known.created != there.created && state.lease(known.lease).is_some()
            })
    }

    /// Writes the padding that precedes a batch which must get its exact revision, unless too much
    /// is owed.
    pub(super) async fn pad_before(&mut self, batch: &Batch) -> Result<(), WriteError> {
        let needed = batch
            .needs_revision()
            .filter(|_| self.checkpoint.is_aligned());
        match needed.map(|revision| revision.0 - 1) {
            Some(to) if to - self.standby_revision <= PADDED_FOR_LEASE_MAX => self.pad(to).await,
            Some(_) | None => Ok(()),
        }
    }

    /// Writes one round of padding revisions, if any are owed.
    pub(super) async fn pad_owed(&mut self) -> Result<(), WriteError> {
        let (began, held) = (Instant::now(), self.checkpoint.revision);
        let count = self
            .padding
            .next_round(held, self.owed_revisions().unwrap_or(0).max(0));
        self.pad(self.standby_revision + count).await?;
        self.padding.record_duration(began.elapsed());
        Ok(())
    }

    async fn pad(&mut self, to: i64) -> Result<(), WriteError> {
        if self.standby_revision >= to {
            return Ok(());
        }
        let (began, before) = (Instant::now(), self.standby_revision);
        self.standby_revision = self.writer.raise_revision(&self.options.stream, to).await?;
        tracing::debug!(before, now = self.standby_revision, took = ?began.elapsed(), "padded the revision");
        Ok(())
    }
}
