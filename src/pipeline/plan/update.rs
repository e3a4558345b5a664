//! The seam between a source and a replica: at this position of the primary, this changed. Pure.

use raft::eraftpb::ConfState;

use crate::etcd::fingerprint::Fingerprint;
use crate::etcd::ids::{MemberId, Term};
use crate::pipeline::resolve::{Change, Position};

#[derive(Clone, Debug)]
pub struct Update {
    pub origin: UpdateOrigin,
    /// The index and the revisions after the change.
    pub position: Position,
    pub change: Change,
    /// The change is not exactly one revision of the primary: some are left out, or one is split.
    pub is_merged: bool,
    /// The primary's members from here on, if they changed.
    pub members: Option<ConfState>,
    /// The switch-over for which the primary is frozen here.
    pub frozen: Option<MemberId>,
}

/// Says how far an update moves the checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpdateOrigin {
    /// The next entry of a log; never split. A source without a raft log numbers its updates
    /// itself, one by one, in term 0.
    Entry(Term, Fingerprint),
    /// A revision from a snapshot's history. The standby is whole there; the index stays.
    History,
    /// A part of the way to the position. The standby is between two states after it.
    Difference,
    /// The last part of that way.
    Installed(Term),
    /// A fact that the source learned late, such as a TTL. The checkpoint stays.
    Correction,
}

impl Update {
    #[must_use]
    pub fn new(origin: UpdateOrigin, position: Position, change: Change) -> Self {
        Self {
            origin,
            position,
            change,
            is_merged: false,
            members: None,
            frozen: None,
        }
    }

    /// Removes the first half, and returns it.
    pub(super) fn split_first(&mut self) -> Option<Self> {
        let origin = match self.origin {
            UpdateOrigin::Entry(..) => return None,
            UpdateOrigin::History | UpdateOrigin::Difference | UpdateOrigin::Installed(_) => {
                UpdateOrigin::Difference
            }
            UpdateOrigin::Correction => UpdateOrigin::Correction,
        };
        let second = self.change.split_off()?;
        let first = std::mem::replace(&mut self.change, second);
        self.is_merged |= first.has_keys();
        Some(Self::new(origin, self.position, first))
    }
}
