//! The deletion of one key, with the facts by which deletions are grouped. Pure.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_model::pipeline::resolve::Digest;

use super::activity::{Activity, Request};
use super::encrypted::PossibleMark;

/// How a deleted key has come to have another value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Replacement {
    /// The key was created again, perhaps with a default.
    Created,
    /// The new key has changed since, so a client may rely on its value.
    ChangedAgain,
}

#[derive(Debug)]
pub(super) struct Removal {
    pub(super) key: Bytes,
    /// The request that deleted the key, or that marked it for deletion.
    pub(super) request: Rc<Request>,
    /// `None` while the marked key exists.
    pub(super) ended: Option<Revision>,
    /// The last write of the marked key.
    pub(super) last_update: Revision,
    /// Counts the interruptions before the request, except the moves that have lost no key.
    pub(super) stretch: usize,
    pub(super) created: Revision,
    pub(super) age: Duration,
    /// When a key was last created in the same collection.
    pub(super) last_creation: Revision,
    /// The recent updates of an encrypted object, oldest first.
    pub(super) possible_marks: VecDeque<PossibleMark>,
    /// `None` for a key with a lease, whose next value is its owner's and not a default.
    pub(super) value: Option<Digest>,
    pub(super) replacement: Option<Replacement>,
    pub(super) is_missing: bool,
    pub(super) is_kubernetes: bool,
    /// The key is known to be the newest record of a Helm release.
    pub(super) is_newest_record: bool,
}

impl Removal {
    pub(super) fn activity(&self) -> Activity {
        let missing = usize::from(self.is_missing);
        Activity { keys: 1, missing, ..Activity::begin(&self.request, &self.key) }
    }

    pub(super) fn began_with_mark(&self) -> bool {
        self.ended != Some(self.request.revision)
    }
}
