//! `Update`, the interface between a source and the replica: a change, and the position in the
//! primary's history that it leads to. Pure.

use etcd_syncer_base::etcd::fingerprint::Fingerprint;
use etcd_syncer_base::etcd::ids::{MemberId, Term};
use raft::eraftpb::ConfState;

use crate::pipeline::resolve::{Change, Position};

#[derive(Clone, Debug)]
pub struct Update {
    pub origin: UpdateOrigin,
    /// The index and the revisions after the change.
    pub position: Position,
    pub change: Change,
    /// The change is not exactly one revision of the primary: revisions were skipped, or one was
    /// split.
    pub is_merged: bool,
    /// The primary's new membership, if it changed.
    pub members: Option<ConfState>,
    /// The switchover freeze that is in effect at this position.
    pub frozen: Option<MemberId>,
}

/// Determines how an update advances the checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpdateOrigin {
    /// The next entry of a log, which is never split. A source without a raft log numbers its
    /// updates consecutively, in term 0.
    Entry(Term, Fingerprint),
    /// A revision from a snapshot's history. The standby is consistent afterwards, but the
    /// checkpoint's index does not change.
    History,
    /// A revision that gives keys the primary's numbers, but need not be one of the primary's
    /// states. The standby is inconsistent afterwards.
    Reconstructed,
    /// A part of the difference that leads to the position. The standby is inconsistent afterwards.
    Difference,
    /// The last part of that difference.
    Installed(Term),
    /// Information that the source obtained late, such as a TTL. The checkpoint does not advance.
    Correction,
}

impl Update {
    pub fn new(origin: UpdateOrigin, position: Position, change: Change) -> Self {
        Self { origin, position, change, is_merged: false, members: None, frozen: None }
    }

    /// Removes and returns the first half.
    pub(super) fn split_first(&mut self) -> Option<Self> {
        let origin = match self.origin {
            UpdateOrigin::Entry(..) => return None,
            UpdateOrigin::History
            | UpdateOrigin::Reconstructed
            | UpdateOrigin::Difference
            | UpdateOrigin::Installed(_) => UpdateOrigin::Difference,
            UpdateOrigin::Correction => UpdateOrigin::Correction,
        };
        let second = self.change.split_off()?;
        let first = std::mem::replace(&mut self.change, second);
        self.is_merged |= first.has_keys();
        Some(Self::new(origin, self.position, first))
    }
}
