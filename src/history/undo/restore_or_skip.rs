//! Decides what `undo` does with one key. Pure.

use bytes::Bytes;
use etcd_syncer_archive::read::{KeyChange, KeyVersion};
use etcd_syncer_base::etcd::ids::{LeaseId, Revision};
use etcd_syncer_base::etcd::lock_key::is_lock_key;
use etcd_syncer_kubernetes::{
    Category, differs_only_in_status, has_other_claim, with_live_schedule,
};
use etcd_syncer_model::pipeline::resolve::Digest;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum UndoState {
    /// The key does not exist, and is to be created.
    Missing,
    /// The key has another value or lease, and is to be overwritten.
    Differs,
    Restored,
    Unchanged,
    /// The key has a later value.
    Kept,
    /// The key has a later value under another lease, whose owner may rely on it.
    Leased,
    /// The key is younger than the past state. Nothing is ever deleted.
    Created,
    /// The key was deleted, or deleted again, after the reverted revisions.
    DeletedLater,
    /// The key's deletion had begun earlier, so the value is no good one.
    Marked,
    /// The key may be a lock. An owner that has left it since would never release it.
    Lock,
    LeaseExpired,
    /// The PersistentVolume now belongs to another claim.
    Claimed,
    /// The object differs only in its status, which its controller owns.
    StatusOnly,
    /// These four are the Kubernetes objects of the [`Category`] with that name.
    UnfinishedJob,
    Hidden,
    Rebuilt,
    Transient,
    /// A client has changed the key since the preview.
    Conflict,
    /// The cluster refuses this key.
    Failed,
}

impl UndoState {
    pub fn is_pending(self) -> bool {
        matches!(self, Self::Missing | Self::Differs)
    }
}

/// Which of the keys that exist, or that were deleted on purpose, are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Overwrite {
    None,
    /// For a range, the keys that are as it has left them.
    Damaged,
    /// Still none under another lease, unless the range has attached it to a permanent key.
    All,
}

/// The state of a key that may be replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Replaces {
    Anything,
    Absence,
    Value(Digest),
    /// A marked object, which its finalizers may still update or delete.
    MarkedValue(Digest),
    /// The key has changed after the accident.
    Nothing,
}

#[derive(Clone, Copy, Debug)]
pub struct LiveKey {
    pub created: Revision,
    pub modified: Revision,
    pub lease: LeaseId,
    pub digest: Digest,
    pub is_marked: bool,
}

#[derive(Debug)]
pub struct UndoItem {
    pub key: Bytes,
    pub state: UndoState,
    pub wanted: KeyVersion,
    pub(super) replaces: Replaces,
    /// The accident's last write. A cluster that still has it has lost every later one.
    pub(super) bad_write: Option<KeyVersion>,
    /// A client has deleted the key as a lock's holder does, may have tried to delete it while
    /// it was missing, or has written it under another lease.
    pub(super) may_be_released: bool,
    /// A client has tried to delete the key while it was missing.
    pub(super) has_futile_deletion: bool,
    /// The deleted key exists again at the end of the archive.
    pub(super) was_recreated: bool,
    /// The mod revision at the preview; 0 for a missing key.
    pub(super) seen: i64,
    /// The value to write, if it has a part of the live one.
    pub(super) merged: Option<Bytes>,
    /// The update of an encrypted object that is reverted too, because it may have been a mark.
    pub skipped_update: Option<Revision>,
}

impl UndoItem {
    pub(super) fn new(key: Bytes, wanted: KeyVersion, replaces: Replaces) -> Self {
        Self {
            key,
            state: UndoState::Missing,
            wanted,
            replaces,
            bad_write: None,
            may_be_released: false,
            has_futile_deletion: false,
            was_recreated: false,
            seen: 0,
            merged: None,
            skipped_update: None,
        }
    }

    /// A holder that has lost its lock to another lease will never release it.
    pub(super) fn note_holder(&mut self, change: &KeyChange) {
        self.may_be_released |= change.after.is_some_and(|after| self.is_other_lease(after.lease));
    }

    fn is_other_lease(&self, lease: LeaseId) -> bool {
        lease.0 != 0 && lease != self.wanted.lease
    }

    pub(super) fn is_wanted(&self, live: LiveKey) -> bool {
        live.digest == self.wanted.digest && live.lease == self.wanted.lease
    }

    pub fn decide(&self, live: Option<LiveKey>, overwrite: Overwrite) -> UndoState {
        if self.state == UndoState::Created {
            return UndoState::Created;
        }
        if live.is_some_and(|live| self.is_wanted(live)) {
            return UndoState::Unchanged;
        }
        match self.wanted.category {
            Category::Data => self.decide_for_data(live, overwrite),
            Category::UnfinishedJob => UndoState::UnfinishedJob,
            Category::Hidden => UndoState::Hidden,
            Category::Rebuilt => UndoState::Rebuilt,
            Category::Transient => UndoState::Transient,
        }
    }

    fn decide_for_data(&self, live: Option<LiveKey>, overwrite: Overwrite) -> UndoState {
        let is_forced = overwrite == Overwrite::All;
        match live {
            _ if self.wanted.is_marked() => UndoState::Marked,
            Some(_) if overwrite == Overwrite::None => UndoState::Kept,
            Some(live) if is_forced && self.has_lease_by_accident(live) => UndoState::Differs,
            Some(live) if self.has_other_holder(live) => UndoState::Leased,
            Some(_) if is_forced => UndoState::Differs,
            Some(live) if !self.may_overwrite(live) => UndoState::Kept,
            Some(live) if live.lease != self.wanted.lease && self.is_lock() => UndoState::Lock,
            Some(_) => UndoState::Differs,
            None if is_forced => UndoState::Missing,
            None if matches!(self.replaces, Replaces::Value(_) | Replaces::Nothing) => {
                UndoState::DeletedLater
            }
            None if self.is_lock() => UndoState::Lock,
            None => UndoState::Missing,
        }
    }

    /// Spares what the cluster has done with an object that is to be overwritten.
    pub(super) fn spare_live_object(&mut self, past: &[u8], live: &[u8], overwrite: Overwrite) {
        // A terminating namespace fails its Jobs, which shows only in their status.
        let is_being_deleted = matches!(self.replaces, Replaces::MarkedValue(_));
        let keeps_status = overwrite != Overwrite::All && !is_being_deleted;
        if has_other_claim(&self.key, past, live) {
            self.state = UndoState::Claimed;
        } else if keeps_status && differs_only_in_status(past, live) {
            self.state = UndoState::StatusOnly;
        } else {
            self.merged = with_live_schedule(past, live);
        }
    }

    fn has_other_holder(&self, live: LiveKey) -> bool {
        // Kubernetes' leader elections and heartbeats have no lease in etcd.
        self.is_other_lease(live.lease) || self.wanted.is_kubernetes_resource(&self.key, "leases")
    }

    /// The range itself has attached a lease to a permanent key, which is unchanged since.
    fn has_lease_by_accident(&self, live: LiveKey) -> bool {
        self.wanted.lease.0 == 0 && live.lease.0 != 0 && self.is_bad_write(live)
    }

    fn is_bad_write(&self, live: LiveKey) -> bool {
        self.bad_write.is_some_and(|bad| bad.modified == live.modified && bad.digest == live.digest)
    }

    /// True if the key exists, and only a lease keeps it from getting its old value.
    pub fn is_kept_for_lease(&self) -> bool {
        self.seen != 0 && matches!(self.state, UndoState::Leased | UndoState::LeaseExpired)
    }

    fn may_overwrite(&self, live: LiveKey) -> bool {
        match self.replaces {
            Replaces::Anything => true,
            Replaces::Value(digest) => live.digest == digest,
            Replaces::MarkedValue(digest) => {
                live.digest == digest || live.is_marked && live.created == self.wanted.created
            }
            Replaces::Nothing => self.is_bad_write(live),
            Replaces::Absence => false,
        }
    }

    /// A leader can resign only while its key has the original create revision. Locks other than
    /// etcd's own are recognised by their release.
    fn is_lock(&self) -> bool {
        self.is_named_after_lease() || self.may_be_lock() && self.may_be_released
    }

    pub fn may_be_lock(&self) -> bool {
        self.wanted.may_be_lock(&self.key)
    }

    /// True for the keys of etcd's locks and elections.
    pub(super) fn is_named_after_lease(&self) -> bool {
        is_lock_key(&self.key, self.wanted.lease)
    }
}
