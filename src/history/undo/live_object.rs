//! Decides what `undo` does with a Kubernetes object that exists, from its past and its live value,
//! and which records of a workload return with it. Pure.

use std::collections::HashMap;

use bytes::Bytes;
use etcd_syncer_kubernetes::{
    Category, DeletionMark, Object, Obstacle, Update, Versions, has_other_claim,
    is_secret_or_config_map,
};

use super::restore_or_skip::{Overwrite, Replaces, UndoItem, UndoState};

/// The values of one object.
pub(super) struct Values<'a> {
    pub(super) past: &'a Bytes,
    /// The value that a range of bad writes has left.
    pub(super) bad: Option<&'a Bytes>,
    pub(super) live: &'a [u8],
}

impl UndoItem {
    /// True if the state of an existing key may still change with [`Self::decide_for_object`].
    pub(super) fn depends_on_content(&self) -> bool {
        use UndoState::{Differs, Kept, Rebuilt, Terminating};
        let is_marked_record = self.state == Rebuilt
            && self.wanted.category == Category::History
            && self.live.is_some_and(|live| live.is_marked);
        let is_open = matches!(self.state, Differs | Terminating | Kept) || is_marked_record;
        is_open && self.wanted.is_kubernetes
    }

    /// Returns the obstacle of an object that gets the state `NotUpdatable`.
    pub(super) fn decide_for_object(
        &mut self,
        values: &Values<'_>,
        overwrite: Overwrite,
    ) -> Option<Obstacle> {
        let Some(mut versions) = Versions::parse(values.past, values.live) else {
            return self.decide_for_unreadable(values);
        };
        if matches!(self.replaces, Replaces::MarkedValue(_)) {
            versions = versions.during_deletion();
        }
        if self.state == UndoState::Kept
            && overwrite == Overwrite::Damaged
            && values.bad.is_some_and(|bad| has_same_content(bad, values.live))
        {
            self.state = UndoState::Differs;
        }
        if self.state.is_pending() && has_other_claim(&self.key, values.past, values.live) {
            self.state = UndoState::Claimed;
            return None;
        }
        let only_unmarks = matches!(self.state, UndoState::Terminating | UndoState::Rebuilt);
        let mut update = if only_unmarks { versions.unmark() } else { versions.revert() };
        // The operator has named the revisions that changed the status, and insists.
        let reverts_status = overwrite == Overwrite::All && values.bad.is_some();
        if update == Update::StatusOnly && reverts_status {
            update = versions.revert_status();
        }
        self.has_live_owners = versions.has_live_owners();
        self.has_later_spec = only_unmarks && !versions.has_past_spec();
        match update {
            Update::Write(_) if self.state == UndoState::Kept => {}
            Update::Write(value) => self.merged = Some(value),
            Update::Unchanged => self.state = UndoState::Unchanged,
            Update::StatusOnly => self.state = UndoState::StatusOnly,
            Update::Impossible(obstacle) => return self.give_up(obstacle),
        }
        None
    }

    /// Such a value can only be written whole. No pod depends on the UID of a Secret or ConfigMap.
    fn decide_for_unreadable(&mut self, values: &Values<'_>) -> Option<Obstacle> {
        let is_encrypted = |value: &[u8]| DeletionMark::of(value) == DeletionMark::Hidden;
        let may_change_uid = self.is_recreated()
            && (is_encrypted(values.past) || is_encrypted(values.live))
            && !is_secret_or_config_map(&self.key);
        if may_change_uid {
            return self.give_up(Obstacle::Encrypted);
        }
        if self.state == UndoState::Terminating {
            self.state = UndoState::Kept;
        }
        None
    }

    fn give_up(&mut self, obstacle: Obstacle) -> Option<Obstacle> {
        self.state.is_pending().then(|| {
            self.state = UndoState::NotUpdatable;
            obstacle
        })
    }

    /// True for an object that comes back from a deletion with its past spec. An interrupted undo
    /// may already have created it.
    pub(super) fn is_returning(&self) -> bool {
        let Some(live) = self.live else {
            return self.state == UndoState::Missing;
        };
        let was_created = self.is_recreated() && self.is_wanted(live);
        was_created || self.state.is_pending() && live.is_marked && !self.has_later_spec
    }
}

/// A controller's update of the status is no later write.
fn has_same_content(bad: &Bytes, live: &[u8]) -> bool {
    let update = Versions::parse(bad, live).map(|versions| versions.revert());
    matches!(update, Some(Update::Unchanged | Update::StatusOnly))
}

/// The workloads that come back from a deletion. No other owner gets its records back: beside a
/// live workload, an old ReplicaSet would start its pods again.
pub(super) struct ReturningOwners(HashMap<String, Bytes>);

impl ReturningOwners {
    pub(super) fn of(objects: impl IntoIterator<Item = Object>) -> Self {
        Self(objects.into_iter().map(|owner| (owner.uid().to_owned(), owner.key)).collect())
    }

    /// Decides on an object of the category `History`. `record` is the object to write.
    pub(super) fn decide(&self, item: &mut UndoItem, record: &Object, overwrite: Overwrite) {
        let Some(owner) = record.owner_uids().find_map(|uid| self.0.get(uid)) else {
            return;
        };
        item.state = match item.live {
            _ if item.wanted.is_marked() => return,
            None => UndoState::Missing,
            Some(_) if item.merged.is_some() && overwrite != Overwrite::None => {
                UndoState::Terminating
            }
            Some(_) => return,
        };
        item.returns_with = Some(owner.clone());
    }
}
