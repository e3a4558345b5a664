//! A row of a history's summary. Pure.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use etcd_syncer_archive::Timeline;
use etcd_syncer_archive::read::{KeyChanges, RequestKind};
use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::etcd::revision_range::RevisionRange;
use etcd_syncer_base::time::Timestamp;

use crate::key_path::shorten_to_common;

/// Requests with shorter pauses belong together.
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct Request {
    pub(super) timeline: Timeline,
    pub(super) revision: Revision,
    pub(super) time: Timestamp,
    pub(super) is_late: bool,
    pub(super) user: String,
    pub(super) kind: RequestKind,
    /// False if unknown.
    pub(super) is_conditional: bool,
}

impl Request {
    pub(super) fn of(changes: &KeyChanges) -> Rc<Self> {
        Rc::new(Self {
            timeline: changes.timeline,
            revision: changes.revision,
            time: changes.time,
            is_late: changes.is_late,
            user: changes.user.clone(),
            kind: changes.request,
            is_conditional: changes.may_be_conditional && !changes.timeline.is_watch(),
        })
    }

    /// True if one script may have sent both requests.
    pub(super) fn is_like(&self, other: &Self) -> bool {
        self.user == other.user && self.kind == other.kind
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Activity {
    pub timeline: Timeline,
    pub revisions: RevisionRange,
    pub from: Timestamp,
    pub until: Timestamp,
    /// A request was archived late, so the pauses around it are unknown.
    pub is_late: bool,
    /// The user of the first request.
    pub user: String,
    /// The longest common prefix of the keys.
    pub prefix: Bytes,
    pub keys: usize,
    /// How many of the keys are still deleted, or marked for deletion.
    pub missing: usize,
    /// Some keys were not followed to the end, and may have returned.
    pub may_miss_fewer: bool,
}

impl Activity {
    /// Starts an activity at a request. The caller counts its keys.
    pub(super) fn begin(request: &Request, key: &Bytes) -> Self {
        Self {
            timeline: request.timeline,
            revisions: RevisionRange::single(request.revision),
            from: request.time,
            until: request.time,
            is_late: request.is_late,
            user: request.user.clone(),
            prefix: key.clone(),
            keys: 0,
            missing: 0,
            may_miss_fewer: false,
        }
    }

    /// The start, unless the changes are those of a snapshot.
    pub fn time(&self) -> Option<Timestamp> {
        self.timeline.has_times().then_some(self.from)
    }

    pub fn describe_missing(&self) -> String {
        let bound = if self.may_miss_fewer { "up to " } else { "" };
        format!("{bound}{}", self.missing)
    }

    /// Joins activities, which are in log order. `None` if there are none.
    pub fn sum(activities: impl IntoIterator<Item = Self>) -> Option<Self> {
        activities.into_iter().reduce(|mut sum, next| {
            sum.absorb(&next);
            sum
        })
    }

    /// Adds the keys of a later activity.
    pub fn absorb(&mut self, later: &Self) {
        self.revisions = self.revisions.including(later.revisions.first);
        self.revisions = self.revisions.including(later.revisions.last);
        self.until = later.until;
        self.is_late |= later.is_late;
        self.keys += later.keys;
        self.missing += later.missing;
        self.may_miss_fewer |= later.may_miss_fewer;
        shorten_to_common(&mut self.prefix, &later.prefix);
    }

    pub(super) fn extend(&mut self, request: &Request, key: &[u8]) {
        self.revisions = self.revisions.including(request.revision);
        self.until = request.time;
        self.is_late |= request.is_late;
        shorten_to_common(&mut self.prefix, key);
    }
}
