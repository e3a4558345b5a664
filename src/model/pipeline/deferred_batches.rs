//! Decides when the open batch waits for more entries, and which revisions it covers, so that an
//! aligned standby keeps the primary's revision numbers. The replica sets the `Alignment`. Pure.

use std::time::Duration;

use etcd_syncer_base::etcd::ids::Revision;

use super::Pipeline;
use super::plan::Batch;

/// How the revision of an aligned standby relates to the primary's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Alignment {
    /// The standby is missing no revision, and this is its next one. The standby may be ahead.
    Next(Revision),
    /// Revisions are merged, because the standby's revision is already behind or the lag is too
    /// large.
    Behind,
    /// The standby's revision is so far behind that keys with a lease are merged too, instead of
    /// being padded to their create revision.
    FarBehind,
    /// Merged batches are still too slow, so a key that is deleted and recreated no longer ends a
    /// batch, unless it belongs to a lock.
    MergeAll,
}

/// The maximum number of entries without a revision that wait for an entry with one. A leader stops
/// sending after 512 unacknowledged messages.
pub(super) const BUFFERED_ENTRIES_MAX: usize = 256;
/// The same limit in bytes, because a leader may resend unacknowledged entries repeatedly.
pub(super) const BUFFERED_BYTES_MAX: usize = 64 << 10;
/// The maximum delay of enabling or disabling auth, which a promotion reads from the ledger.
pub(super) const AUTH_TOGGLE_DELAY_MAX: Duration = Duration::from_secs(1);
/// How long a revision waits to be merged with the next one while the standby is ahead.
pub(super) const MERGE_DELAY: Duration = Duration::from_millis(200);
/// How long the checkpoint is left unchanged while the primary is frozen, although rejected writes
/// keep adding entries. A switchover fails if the checkpoint moves while it fences the stream. A
/// leader that has reached its limit of unacknowledged messages is stalled for this long, which
/// also delays the entry that ends the freeze.
pub(super) const FROZEN_CHECKPOINT_DELAY: Duration = Duration::from_secs(60);

impl Pipeline {
    /// Returns `Some` if the open batch should wait for more entries, with an optional timeout. A
    /// batch waits if the primary is frozen, as it then changes no key, or if it would give an
    /// aligned standby a revision that the primary does not have.
    pub(super) fn batch_delay(&self) -> Option<Option<Duration>> {
        let open = self.open_updates();
        let (first, last) = open.first().zip(open.last())?;
        // `switch` waits for the start and the end of a freeze, so neither may be delayed.
        if self.flush_requested || !self.deferred.is_empty() || last.frozen != self.frozen {
            return None;
        }
        if last.frozen.is_some() {
            return Some(Some(FROZEN_CHECKPOINT_DELAY));
        }
        let Some(Alignment::Next(next)) = self.alignment else {
            return None;
        };
        let is_small =
            open.len() < BUFFERED_ENTRIES_MAX && self.resolver.open_bytes < BUFFERED_BYTES_MAX;
        let has_keys = first.position.revision < last.position.revision
            || first.change.has_writes(&self.scope);
        let time = if has_keys {
            Some(MERGE_DELAY)
        } else {
            let mut changes = open.iter().filter_map(|update| update.change.auth.as_ref());
            changes.any(|change| change.toggles).then_some(AUTH_TOGGLE_DELAY_MAX)
        };
        (last.position.revision < next && is_small).then_some(time)
    }

    /// True if an unaligned standby is delayed. Also true if an aligned one is merging revisions to
    /// catch up, or is ahead, meaning that it already has the last revision of the open batch.
    pub(super) fn must_merge(&self) -> bool {
        let Some(Alignment::Next(next)) = self.alignment else {
            return self.alignment.is_some() || self.is_delayed;
        };
        let last = self.open_updates().last();
        last.is_some_and(|last| last.position.revision < next)
    }

    /// Returns the batch for exactly `revision`, if it can be written together with the batches
    /// just returned. Auth changes, entries that need a value and entries that fail are left for
    /// [`Pipeline::poll`].
    pub fn poll_revision(&mut self, revision: Revision) -> Option<Batch> {
        self.align(Some(Alignment::Next(revision)));
        if self.fill_for_chain()? != revision {
            return None;
        }
        self.take_batch()
    }

    /// True if `previous` has ended to keep the order of a lock's candidates.
    pub fn has_ended_for_a_lock(&self, previous: &Batch) -> bool {
        let next = self.deferred_updates().next();
        next.is_some_and(|next| previous.reorders_a_lock(&next.change, Some(&self.state)))
    }

    /// Like [`Pipeline::poll_revision`], for the batch after `previous`. An aligned standby may
    /// need padding between batches, and a shared one a read, so they chain only candidates.
    pub fn poll_after(&mut self, previous: &Batch) -> Option<Batch> {
        let chains_any = self.alignment.is_none() && !self.scope.is_shared();
        if self.deferred.is_empty() || !(chains_any || self.has_ended_for_a_lock(previous)) {
            return None;
        }
        self.fill_for_chain()?;
        self.take_batch()
    }

    /// Fills the open batch, and returns its revision if the batch can be part of a chain.
    fn fill_for_chain(&mut self) -> Option<Revision> {
        // The next `poll` returns the same error.
        self.fill().ok()?;
        let open = self.open_updates();
        let is_plain = open.iter().all(|update| !update.change.has_auth_changes());
        is_plain.then_some(open.last()?.position.revision)
    }
}
