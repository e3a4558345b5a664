//! The decisions of one undo, and the outcomes of its writes. Pure.

use std::collections::HashMap;

use bytes::Bytes;
use etcd_syncer_archive::read::PastState;
use etcd_syncer_base::etcd::revision_range::RevisionRange;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::Message;
use etcd_syncer_kubernetes::Manifest;

use super::decision::{Decision, Obstacle, Outcome, Reason};
use super::evidence::{Evidence, LiveKey, Overwrite};
use super::read_archive::Undo;
use crate::past_position::PastPosition;

pub struct Plan {
    pub past: PastState,
    /// The past state, or the one just before the range.
    pub at: PastPosition,
    /// In the order of their creation.
    pub items: Vec<Item>,
    pub written: Option<RevisionRange>,
    /// Why some of the changes after a range are unknown.
    pub unseen: Vec<Message>,
}

pub struct Item {
    pub evidence: Evidence,
    /// The key at the preview.
    pub live: Option<LiveKey>,
    pub decision: Decision,
    /// `None` unless the key is a Kubernetes object that may need a write.
    pub(super) turn: Option<Turn>,
    /// `None` until a write has been tried.
    pub outcome: Option<Outcome>,
}

pub(super) struct Turn {
    pub(super) round: usize,
    /// The key of the owner or the claim without which this object must not be written.
    pub(super) needs: Option<Bytes>,
}

impl Item {
    pub fn is_pending(&self) -> bool {
        self.decision.is_write() && self.outcome.is_none()
    }

    pub fn is_missing(&self) -> bool {
        self.is_pending() && self.live.is_none()
    }

    pub fn is_recreated(&self) -> bool {
        self.live.is_some_and(|live| self.evidence.is_recreated(live))
    }

    /// Why the key does not return.
    pub fn obstacle(&self) -> Option<&Obstacle> {
        match (&self.outcome, &self.decision) {
            (Some(Outcome::Failed(obstacle)), _) | (_, Decision::Withhold(obstacle)) => {
                Some(obstacle)
            }
            _ => None,
        }
    }

    /// What kubectl is to send to the API server.
    pub fn manifest(&self) -> Option<&Manifest> {
        match (self.decision.content(), self.obstacle()) {
            (Decision::Replace(manifest), None) => Some(manifest),
            _ => None,
        }
    }
}

impl Plan {
    pub fn pending(&self) -> impl Iterator<Item = &Item> + Clone {
        self.items.iter().filter(|item| item.is_pending())
    }

    pub fn creates_keys(&self) -> bool {
        self.items.iter().any(Item::is_missing)
    }

    /// Also true for an undo that has already run, because that has created its keys again.
    pub fn has_effect(&self) -> bool {
        self.items.iter().any(|it| it.is_pending() || it.manifest().is_some() || it.is_recreated())
    }

    /// True if nothing is left to the operator once the pending keys are written.
    pub fn is_complete(&self) -> bool {
        self.items.iter().all(|item| item.obstacle().is_none() && item.manifest().is_none())
    }

    pub fn value_to_write(&self, item: &Item) -> Result<Bytes, Fatal> {
        item.decision
            .edited()
            .cloned()
            .map_or_else(|| self.past.value_of(&item.evidence.wanted), Ok)
    }

    /// Leaves out the missing keys that a later reading would not create. etcd cannot make a write
    /// conditional on what has happened to a key that does not exist.
    pub fn narrow_to(&mut self, later: &Undo, overwrite: Overwrite) {
        self.unseen.clone_from(&later.unseen);
        let later: HashMap<_, _> = later.items.iter().map(|item| (&item.key, item)).collect();
        for item in self.items.iter_mut().filter(|item| item.is_missing()) {
            let Some(evidence) = later.get(&item.evidence.key) else {
                continue;
            };
            // The preview has warned of the earlier attempts.
            let is_unwanted = evidence.has_futile_deletion && !item.evidence.has_futile_deletion;
            item.outcome = match (evidence.decide(None, overwrite), is_unwanted) {
                (Decision::Skip(Reason::Lock), _) => Some(Outcome::Skipped(Reason::Lock)),
                (Decision::Create { .. } | Decision::Skip(Reason::Rebuilt), false) => None,
                _ => Some(Outcome::Failed(Obstacle::Conflict)),
            };
        }
    }
}
