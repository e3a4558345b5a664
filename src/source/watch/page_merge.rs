//! Merges pages that were each read at a different revision with the events of a watch, giving the
//! keyspace at one revision. Used for a copy without a snapshot. Pure.
//!
//! The watch is opened before the first page. A key with events has the state of its last event; a
//! key without events has not changed, so any page has its correct state. Pinning all pages to one
//! revision would be simpler, but fails when that revision is compacted.

use std::collections::BTreeMap;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::Revision;

pub(super) struct PageMerge<T> {
    /// `None` for a key that an event has deleted.
    keys: BTreeMap<Bytes, Option<T>>,
    watched: Revision,
    read: Revision,
}

impl<T> PageMerge<T> {
    /// The watch must deliver every revision after `start`.
    pub(super) fn new(start: Revision) -> Self {
        Self { keys: BTreeMap::new(), watched: start, read: start }
    }

    pub(super) fn add_page(&mut self, revision: Revision, page: Vec<(Bytes, Option<T>)>) {
        self.read = self.read.max(revision);
        for (key, record) in page {
            self.keys.entry(key).or_insert(record);
        }
    }

    pub(super) fn add_events(&mut self, revision: Revision, events: Vec<(Bytes, Option<T>)>) {
        self.watched = revision;
        self.keys.extend(events);
    }

    /// The revision of the merged state once the last page is added. `None` while a page is ahead
    /// of the watch.
    pub(super) fn revision(&self) -> Option<Revision> {
        (self.watched >= self.read).then_some(self.watched)
    }

    pub(super) fn into_records(self) -> Vec<T> {
        self.keys.into_values().flatten().collect()
    }
}

#[cfg(test)]
mod tests {
    use itertools::{Itertools as _, iproduct};

    use super::*;

    /// Three writes to two keys; each key's page read at any revision, and added at any moment.
    #[test]
    fn any_order_of_pages_and_events_gives_the_state_at_one_revision() {
        let writes = (0..3).map(|_| iproduct!(0..2_usize, [true, false])).multi_cartesian_product();
        let pages = (0..2).map(|_| iproduct!(0..4_usize, 0..4_usize)).multi_cartesian_product();
        for (writes, pages) in iproduct!(writes, pages) {
            let mut states = vec![[Some((0, 0)), None]];
            for (at, &(key, is_put)) in writes.iter().enumerate() {
                let mut state = states[at];
                state[key] = is_put.then_some((key, at + 1));
                states.push(state);
            }
            let row = |key: usize, at: usize| vec![(Bytes::from(key.to_string()), states[at][key])];
            let mut overlay = PageMerge::new(Revision(0));
            let end = (0..4).find(|&now| {
                if now > 0 {
                    overlay.add_events(Revision(now as i64), row(writes[now - 1].0, now));
                }
                for (key, &(read, _)) in pages.iter().enumerate().filter(|(_, page)| page.1 == now)
                {
                    overlay.add_page(Revision(read as i64), row(key, read));
                }
                pages.iter().all(|page| page.1 <= now) && overlay.revision().is_some()
            });
            let expected = states[end.unwrap()].into_iter().flatten().collect_vec();
            assert_eq!(overlay.into_records(), expected, "{writes:?} {pages:?}");
        }
    }
}
