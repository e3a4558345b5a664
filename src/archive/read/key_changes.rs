//! What a revision did to the selected keys, with their versions before and after. Pure.

use std::collections::BTreeMap;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{LeaseId, Revision};
use etcd_syncer_base::etcd::lock_key::is_lock_key;
use etcd_syncer_base::etcd::revision_range::RevisionRange;
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_kubernetes::{Category, DeletionMark};
use etcd_syncer_model::pipeline::resolve::{Change, Digest};
use itertools::Itertools as _;

use crate::object::Timeline;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyVersion {
    pub created: Revision,
    pub modified: Revision,
    pub lease: LeaseId,
    pub digest: Digest,
    pub mark: DeletionMark,
    /// The value looks like a Kubernetes object.
    pub is_kubernetes: bool,
    /// Always `Data` for a key that the selection names exactly.
    pub category: Category,
    pub value_bytes: usize,
}

impl KeyVersion {
    pub fn is_marked(self) -> bool {
        self.mark == DeletionMark::Present
    }

    pub fn may_be_lock(self, key: &[u8]) -> bool {
        // Kubernetes' events have leases, and are deleted under a condition, but are no locks.
        self.lease.0 != 0 && !self.is_kubernetes_resource(key, "events")
    }

    /// True for an object of this namespaced resource, under any prefix.
    pub fn is_kubernetes_resource(self, key: &[u8], resource: &str) -> bool {
        self.is_kubernetes && key.rsplit(|byte| *byte == b'/').nth(2) == Some(resource.as_bytes())
    }

    /// The key of etcd's mutex has no value, unlike a registration.
    pub fn is_mutex(self, key: &[u8]) -> bool {
        is_lock_key(key, self.lease) && self.value_bytes == 0
    }
}

pub type KeyVersions = BTreeMap<Bytes, KeyVersion>;

#[derive(Clone, Debug)]
pub struct KeyChange {
    pub key: Bytes,
    pub before: Option<KeyVersion>,
    pub after: Option<KeyVersion>,
}

impl KeyChange {
    /// The keys whose values differ in two states. The deletions come first.
    pub fn between(earlier: &KeyVersions, later: &KeyVersions) -> Vec<Self> {
        let digest = |version: Option<KeyVersion>| version.map(|version| version.digest);
        let deleted = earlier.keys().filter(|key| !later.contains_key(*key));
        let changes = deleted.chain(later.keys()).map(|key| Self {
            key: key.clone(),
            before: earlier.get(key).copied(),
            after: later.get(key).copied(),
        });
        changes.filter(|change| digest(change.before) != digest(change.after)).collect_vec()
    }

    /// True if Kubernetes changes this key in the normal course of a cluster.
    pub fn is_background(&self) -> bool {
        let mut versions = self.before.iter().chain(&self.after);
        versions.all(|version| version.category.is_background())
    }

    /// True for the update with which Kubernetes begins to delete an object.
    pub fn adds_mark(&self) -> bool {
        self.before.is_some_and(|before| !before.is_marked())
            && self.after.is_some_and(KeyVersion::is_marked)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RequestKind {
    /// The request named each of its keys.
    Keys,
    RangeDeletion,
    /// A lease expired or was revoked.
    LeaseEnd,
}

impl RequestKind {
    pub(super) fn of_deletions(change: &Change) -> Self {
        let mut ranges = change.deletes.iter();
        if ranges.all(|range| range.as_single().is_some()) {
            Self::Keys
        } else {
            Self::RangeDeletion
        }
    }
}

#[derive(Clone, Debug)]
pub struct KeyChanges {
    pub timeline: Timeline,
    pub revision: Revision,
    /// Meaningless unless the timeline has times.
    pub time: Timestamp,
    /// The change may have happened long before `time`.
    pub is_late: bool,
    /// Empty without auth, and on the timeline of a watch.
    pub user: String,
    pub request: RequestKind,
    /// The request only deleted one key.
    pub may_be_release: bool,
    /// Always true for a watch, which does not show conditions.
    pub may_be_conditional: bool,
    /// The deletions precede the puts.
    pub keys: Vec<KeyChange>,
}

impl KeyChanges {
    /// True if the revision is more likely the release of a lock than an accident.
    pub fn is_probable_release(&self) -> bool {
        self.possible_release().is_some_and(|key| {
            self.may_be_conditional || self.keys[0].before.is_some_and(|held| held.is_mutex(key))
        })
    }

    /// True if deletions in this revision are routine: the end of a lease, or a lock's release.
    pub fn is_expected(&self) -> bool {
        self.request == RequestKind::LeaseEnd || self.is_probable_release()
    }

    /// The key, if the revision may be a holder's release of its lock.
    pub fn possible_release(&self) -> Option<&Bytes> {
        let change = self.keys.first().filter(|_| self.may_be_release)?;
        change.before?.may_be_lock(&change.key).then_some(&change.key)
    }
}

/// The log starts with these keys, or resumes with them after a gap or on another timeline.
pub struct Resumption<'a> {
    pub keys: &'a KeyVersions,
    pub time: Timestamp,
    /// How a restore or a failover has changed the keys, by dropping writes that were observed.
    pub rolled_back: &'a [KeyChange],
    /// The clients have moved with all their keys, so one accident may span both timelines.
    pub is_continuous: bool,
    pub vanished: Option<Vanished>,
}

/// Keys without a lease that existed at `revision`, and are missing where the log resumes.
#[derive(Clone, Copy, Debug)]
pub struct Vanished {
    pub keys: usize,
    pub timeline: Timeline,
    pub revision: Revision,
    /// The revisions that cover the interruption. `None` if the log resumes in another history, or
    /// without a higher revision.
    pub revisions: Option<RevisionRange>,
}
