//! What the past shows of one key, and what follows from that for any key. Pure.

use bytes::Bytes;
use etcd_syncer_archive::read::{KeyChange, KeyVersion};
use etcd_syncer_base::etcd::ids::{LeaseId, Revision};
use etcd_syncer_base::etcd::lock_key::is_lock_key;
use etcd_syncer_kubernetes::Category;
use etcd_syncer_model::pipeline::resolve::Digest;

use super::decision::{Decision, Obstacle, Reason};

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
    /// The key has no past value, and is only listed.
    Created,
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
pub struct Evidence {
    pub key: Bytes,
    pub wanted: KeyVersion,
    pub(super) replaces: Replaces,
    /// The accident's last write. A cluster that still has it has lost every later one.
    pub(super) bad_write: Option<KeyVersion>,
    /// A client has deleted the key as a lock's holder does, may have tried to delete it while
    /// it was missing, or has written it under another lease.
    pub(super) may_be_released: bool,
    /// A client has tried to delete the key while it was missing.
    pub has_futile_deletion: bool,
    /// The deleted key exists again at the end of the archive.
    pub(super) was_recreated: bool,
    /// The update of an encrypted object that is reverted too, because it may have been a mark.
    pub skipped_update: Option<Revision>,
}

impl Evidence {
    pub(super) fn new(key: Bytes, wanted: KeyVersion, replaces: Replaces) -> Self {
        Self {
            key,
            wanted,
            replaces,
            bad_write: None,
            may_be_released: false,
            has_futile_deletion: false,
            was_recreated: false,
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

    /// For a Kubernetes object, this is only the first half of the decision.
    pub fn decide(&self, live: Option<LiveKey>, overwrite: Overwrite) -> Decision {
        let is_forced = overwrite == Overwrite::All;
        let reason = match live {
            _ if self.replaces == Replaces::Created => Reason::Created,
            _ if self.wanted.category.is_background() => Reason::Rebuilt,
            Some(live) if self.wanted.is_marked() && !live.is_marked => Reason::Kept,
            _ if self.wanted.is_marked() => return Decision::Withhold(Obstacle::MarkedEarlier),
            Some(live) if self.is_wanted(live) => Reason::Unchanged,
            Some(_) if self.wanted.category == Category::Hidden => Reason::Rebuilt,
            Some(_) if matches!(overwrite, Overwrite::None | Overwrite::Marks) => Reason::Kept,
            Some(live) if is_forced && self.has_lease_by_accident(live) => {
                return Decision::Overwrite;
            }
            Some(live) if self.has_other_holder(live) => Reason::Leased,
            Some(_) if is_forced => return Decision::Overwrite,
            Some(live) if !self.may_overwrite(live) => Reason::Kept,
            Some(live) if live.lease != self.wanted.lease && self.is_lock() => Reason::Lock,
            Some(_) => return Decision::Overwrite,
            None if is_forced => return Decision::CREATE,
            None if matches!(self.replaces, Replaces::Value(_) | Replaces::Nothing) => {
                Reason::DeletedLater
            }
            None if self.is_lock() => Reason::Lock,
            None => return Decision::CREATE,
        };
        Decision::Skip(reason)
    }

    /// True for a record of a workload that the reverted range has not touched.
    pub(super) fn is_outside_of_range(&self) -> bool {
        self.replaces == Replaces::WithOwner
    }

    /// True for an existing key that a client has deleted and created again.
    pub(super) fn is_recreated(&self, live: LiveKey) -> bool {
        live.created != self.wanted.created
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

    fn may_overwrite(&self, live: LiveKey) -> bool {
        match self.replaces {
            Replaces::Anything => true,
            Replaces::Value(digest) => live.digest == digest,
            Replaces::MarkedValue(digest) => {
                live.digest == digest || live.is_marked && live.created == self.wanted.created
            }
            Replaces::Nothing => self.is_bad_write(live),
            Replaces::Absence | Replaces::WithOwner | Replaces::Created => false,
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
