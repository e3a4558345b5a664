//! Finds the bursts of updates that reached the most keys, as a bad script's do. Pure.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use etcd_syncer_archive::read::KeyChanges;

use super::activity::{Activity, PAUSE_MAX, Request};
use crate::key_path::collection;

const BURSTS_MAX: usize = 5;

#[derive(Debug, Default)]
pub struct Updates {
    /// The last burst of each user in each collection.
    open: BTreeMap<(String, Vec<u8>), Activity>,
    largest: Vec<Activity>,
}

impl Updates {
    pub fn note(&mut self, changes: &KeyChanges) {
        let request = Request::of(changes);
        for change in &changes.keys {
            let Some((before, after)) = change.before.zip(change.after) else {
                continue;
            };
            if after.is_marked() {
                continue;
            }
            let begin = || Activity::begin(&request, &change.key);
            let series = (request.user.clone(), collection(&change.key));
            let burst = self.open.entry(series).or_insert_with(begin);
            if burst.timeline != request.timeline || request.time.since(burst.until) >= PAUSE_MAX {
                self.largest.push(std::mem::replace(burst, begin()));
                keep_largest(&mut self.largest);
            }
            burst.extend(&request, &change.key);
            let is_first_update =
                before.modified < burst.revisions.first || before.modified == before.created;
            burst.keys += usize::from(is_first_update);
        }
    }

    /// The largest bursts, oldest first.
    pub fn largest(mut self) -> Vec<Activity> {
        self.largest.extend(self.open.into_values());
        keep_largest(&mut self.largest);
        self.largest.sort_by_key(|burst| (burst.from, burst.revisions.first));
        self.largest
    }
}

fn keep_largest(bursts: &mut Vec<Activity>) {
    bursts.sort_by_key(|burst| Reverse((burst.keys, burst.from)));
    bursts.truncate(BURSTS_MAX);
}
