//! Keeps the standby at the primary's revisions. IO.
//!
//! ```text
//!   primary  .. 7  8  9  10 11 12 13     one transaction for each revision; as a last resort
//!   standby  .. 7  8  9  -  -  12 13     some are merged, with padding in their place
//! ```
//!
//! Keys go first and padding after them: until it is made, the standby owes revisions, and goes on
//! merging. The checkpoint names the merged revisions, and a promotion compacts them away.

use std::time::Instant;

use super::standby::{KeyValue, Standby};
use super::{Replica, WriteError};
use crate::etcd::ids::{LeaseId, Revision};
use crate::ledger::checkpoint::Numbering;
use crate::pipeline::Alignment;
use crate::pipeline::plan::Batch;
use crate::pipeline::resolve::{Change, Row};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Revisions {
    /// Those of the primary, if the standby began with them.
    Same,
    /// Its own, as few as possible.
    Any,
}

/// Revisions made before a key with a lease is created, at its right revision: half a second. If
/// more are owed, the stream goes on without, and a lock that goes by this key would be lost in a
/// switch-over.
const PADDED_FOR_LEASE_MAX: i64 = 5_000;

/// A standby that is ahead by more revisions of other writers goes on with its own.
pub(super) const AHEAD_MAX: i64 = 1_000;

impl<S: Standby> Replica<S> {
    /// Revisions that the standby lacks to be where the primary was at the checkpoint; None if it
    /// has revisions of its own. Below zero it is ahead.
    pub(super) fn owed(&self) -> Option<i64> {
        let aligned = self.checkpoint.is_aligned();
        aligned.then_some(self.checkpoint.revision.0 - self.at)
    }

    /// True if the standby is to get revisions that it lacks.
    pub(super) fn is_owing(&self) -> bool {
        self.owed().is_some_and(|owed| owed > 0)
    }

    /// How the standby's next revision stands to the primary's.
    pub(super) fn alignment(&self) -> Option<Alignment> {
        Some(match self.owed()? {
            ..=0 => Alignment::Next(Revision(self.at + 1)),
            1..=PADDED_FOR_LEASE_MAX => Alignment::Owing,
            _ => Alignment::OwingMany,
        })
    }

    /// The standby had this revision after the last transaction.
    pub(super) fn note_revision(&mut self, at: i64) {
        let not_ours = at - self.at - 1;
        self.at = at;
        let ahead = self.owed().map_or(0, |owed| -owed).max(0);
        if ahead > 0 {
            let (index, primary) = (self.checkpoint.index, self.checkpoint.revision);
            tracing::debug!(%index, %primary, standby = at, ahead, "the standby is ahead");
        }
        // An installation puts it ahead, too. Either way, merged revisions make up for that.
        self.others = (self.others + not_ours).min(ahead);
        if self.others > AHEAD_MAX {
            tracing::warn!(
                standby = at,
                primary = %self.checkpoint.revision,
                "others write to the standby: it does not keep the primary's revisions any longer, and \
                 clients will notice when they are moved"
            );
            self.checkpoint.numbering = Numbering::Own;
        }
    }

    /// Notes the keys with a lease that this revision of the standby created, and another one of
    /// the primary. The checkpoint is still the one before.
    pub(super) fn note_strayed(&mut self, change: &Change, at: i64) {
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
            self.strayed += strayed;
            tracing::debug!(
                standby = at,
                strayed,
                "keys with a lease have other create revisions"
            );
        }
    }

    /// True if the key has a lease and was created in another revision than on the primary.
    pub(super) fn has_strayed(&self, there: &KeyValue) -> bool {
        let (scope, state) = (&self.options.scope, self.pipeline.state());
        let key = scope.to_primary(&there.key);
        let known = key.and_then(|key| state.key(&key));
        self.checkpoint.is_aligned()
            && known.is_some_and(|known| {
                known.created != there.created && state.lease(known.lease).is_some()
            })
    }

    /// Makes the revisions that are missing for this batch to get its own, if it needs that.
    pub(super) async fn pad_before(&mut self, batch: &Batch) -> Result<(), WriteError> {
        let needed = batch
            .needs_revision()
            .filter(|_| self.checkpoint.is_aligned());
        match needed.map(|revision| revision.0 - 1) {
            Some(to) if to - self.at <= PADDED_FOR_LEASE_MAX => self.pad(to).await,
            Some(_) | None => Ok(()),
        }
    }

    /// Makes some of the revisions that are owed, if there are any.
    pub(super) async fn pay(&mut self) -> Result<(), WriteError> {
        let (began, held) = (Instant::now(), self.checkpoint.revision);
        let count = self.padding.round(held, self.owed().unwrap_or(0).max(0));
        self.pad(self.at + count).await?;
        self.padding.note(began.elapsed());
        Ok(())
    }

    async fn pad(&mut self, to: i64) -> Result<(), WriteError> {
        if self.at >= to {
            return Ok(());
        }
        let (began, before) = (Instant::now(), self.at);
        self.at = self.writer.raise_revision(&self.options.stream, to).await?;
        tracing::debug!(before, now = self.at, took = ?began.elapsed(), "padded the revision");
        Ok(())
    }
}
