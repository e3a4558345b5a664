//! Collects the keys outside of the selection that were deleted close to a selected one. Pure.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use etcd_syncer_archive::read::KeyChanges;
use etcd_syncer_base::time::Timestamp;
use itertools::Itertools as _;

use super::activity::{Activity, PAUSE_MAX, Request};
use super::deletions::Deletion;
use super::encrypted::FINALIZED_WITHIN;
use crate::key_path::{directory, shorten_to_common};

/// A key that was deleted, or marked for deletion.
#[derive(Debug)]
struct Loss {
    key: Bytes,
    request: Rc<Request>,
}

#[derive(Debug, Default)]
pub struct Unselected {
    /// In log order.
    kept: Vec<Loss>,
    /// These are kept only if the deletion of a selected key follows soon.
    recent: VecDeque<Loss>,
    /// The last deletion or mark of a selected key.
    last_selected: Timestamp,
    /// For how long after `last_selected` every loss is kept.
    keeps_for: Duration,
}

/// The unselected keys that were deleted around the time of one deletion.
#[derive(Debug)]
pub struct Outside {
    pub activity: Activity,
    /// For each directory, the common prefix of those keys.
    pub prefixes: Vec<Bytes>,
}

impl Unselected {
    pub fn note_selected(&mut self, changes: &KeyChanges) {
        let keys = changes.keys.iter();
        for change in keys.filter(|change| !changes.is_expected() && !change.is_background()) {
            let duration = match change.after {
                None => PAUSE_MAX,
                Some(_) if change.adds_mark() => FINALIZED_WITHIN,
                Some(_) => continue,
            };
            self.forget_old(changes.time);
            self.kept.extend(self.recent.drain(..));
            let remaining = self.keeps_for.saturating_sub(changes.time.since(self.last_selected));
            self.keeps_for = remaining.max(duration);
            self.last_selected = changes.time;
        }
    }

    pub fn note_unselected(&mut self, changes: &KeyChanges) {
        let request = Request::of(changes);
        let keys = changes.keys.iter();
        let keys = keys.filter(|change| !changes.is_expected() && !change.is_background());
        let losses =
            keys.map(|change| Loss { key: change.key.clone(), request: Rc::clone(&request) });
        if changes.time.since(self.last_selected) < self.keeps_for {
            self.kept.extend(losses);
        } else {
            self.forget_old(changes.time);
            self.recent.extend(losses);
        }
    }

    fn forget_old(&mut self, now: Timestamp) {
        let is_old = |loss: &Loss| now.since(loss.request.time) >= PAUSE_MAX;
        self.recent.drain(..self.recent.partition_point(is_old));
    }

    /// The keys that the same user deleted without a long pause, or while a marked key existed.
    pub fn around(&self, deletion: &Deletion) -> Option<Outside> {
        let own = &deletion.activity;
        let is_close = |loss: &&Loss| {
            let request = &loss.request;
            let is_open = deletion.ended.is_none_or(|end| request.revision <= end);
            let pause_max = if is_open { FINALIZED_WITHIN } else { PAUSE_MAX };
            request.user == own.user
                && own.from.since(request.time) < PAUSE_MAX
                && request.time.since(own.until) < pause_max
        };
        let losses = self.kept.iter().filter(is_close);
        let mut losses = losses.unique_by(|loss| &loss.key).peekable();
        let first = losses.peek()?;
        let mut activity = Activity::begin(&first.request, &first.key);
        let mut prefixes = BTreeMap::new();
        for Loss { key, request } in losses {
            activity.extend(request, key);
            activity.keys += 1;
            let prefix = prefixes.entry(directory(key)).or_insert_with(|| key.clone());
            shorten_to_common(prefix, key);
        }
        Some(Outside { activity, prefixes: prefixes.into_values().collect() })
    }
}
