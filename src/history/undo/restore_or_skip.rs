//! Decides what `undo` does with one key. Pure.

use bytes::Bytes;
use etcd_syncer_archive::read::{KeyChange, KeyVersion};
use etcd_syncer_base::etcd::ids::{LeaseId, Revision};
use etcd_syncer_base::etcd::lock_key::is_lock_key;
use etcd_syncer_kubernetes::{Category, DeletionMark};
use etcd_syncer_model::pipeline::resolve::Digest;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum UndoState {
    /// The key does not exist, and is to be created.
    Missing,
    /// The key has another value or lease, and is to be overwritten.
    Differs,
    /// The object is marked for deletion. It is to lose that mark, and keeps its content.
    Terminating,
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
    /// The PersistentVolume's claim is gone, so Kubernetes would delete its disk.
    Unclaimed,
    /// The object differs only in its status, or in other fields that its controller owns.
    StatusOnly,
    /// These four are the Kubernetes objects of the [`Category`] with that name. `Rebuilt` also has
    /// those of `History` whose owner does not return.
    UnfinishedJob,
    Hidden,
    Rebuilt,
    Transient,
    /// No update through the API server could give the live object its past content.
    NotUpdatable,
    /// A client has changed the key since the preview.
    Conflict,
    /// The cluster refuses this key.
    Failed,
}

impl UndoState {
    pub fn is_pending(self) -> bool {
        matches!(self, Self::Missing | Self::Differs | Self::Terminating)
    }

    pub fn is_failure(self) -> bool {
        matches!(self, Self::NotUpdatable | Self::Conflict | Self::Failed)
    }
}

/// Which of the keys that exist, or that were deleted on purpose, are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Overwrite {
    None,
    /// No value, but an object's mark for deletion.
    Marks,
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
    /// The range has not touched the object, which is of interest only if its owner returns.
    WithOwner,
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
    /// The key at the preview.
    pub(super) live: Option<LiveKey>,
    /// The value to write, if it has a part of the live one.
    pub(super) merged: Option<Bytes>,
    /// The value to write has the owners of the live object.
    pub(super) has_live_owners: bool,
    /// The value to write has another spec than the past one.
    pub(super) has_later_spec: bool,
    /// The object without which this one must not be written: the workload of an object of the
    /// category `History`, or the claim of a volume.
    pub(super) returns_with: Option<Bytes>,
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
            live: None,
            merged: None,
            has_live_owners: false,
            has_later_spec: false,
            returns_with: None,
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
            Category::Rebuilt | Category::History => UndoState::Rebuilt,
            Category::Transient => UndoState::Transient,
        }
    }

    fn decide_for_data(&self, live: Option<LiveKey>, overwrite: Overwrite) -> UndoState {
        let is_forced = overwrite == Overwrite::All;
        match live {
            _ if self.wanted.is_marked() => UndoState::Marked,
            Some(live) if overwrite == Overwrite::Marks && live.is_marked => UndoState::Terminating,
            Some(_) if matches!(overwrite, Overwrite::None | Overwrite::Marks) => UndoState::Kept,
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

    /// True for a record of a workload that the reverted range has not touched.
    pub(super) fn is_outside_of_range(&self) -> bool {
        self.replaces == Replaces::WithOwner
    }

    /// True for an existing key that a client has deleted and created again.
    pub(super) fn is_recreated(&self) -> bool {
        self.live.is_some_and(|live| live.created != self.wanted.created)
    }

    /// True for an object that was created again, and is written whole.
    pub fn may_get_old_uid(&self) -> bool {
        self.wanted.mark == DeletionMark::Hidden && self.is_recreated()
    }

    /// True for an object that the undo should bring back, but leaves marked for deletion.
    pub fn stays_marked(&self) -> bool {
        self.live.is_some_and(|live| live.is_marked)
            && self.wanted.category == Category::Data
            && !self.wanted.is_marked()
            && !self.state.is_pending()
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
        self.live.is_some() && matches!(self.state, UndoState::Leased | UndoState::LeaseExpired)
    }

    fn may_overwrite(&self, live: LiveKey) -> bool {
        match self.replaces {
            Replaces::Anything => true,
            Replaces::Value(digest) => live.digest == digest,
            Replaces::MarkedValue(digest) => {
                live.digest == digest || live.is_marked && live.created == self.wanted.created
            }
            Replaces::Nothing => self.is_bad_write(live),
            Replaces::Absence | Replaces::WithOwner => false,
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
