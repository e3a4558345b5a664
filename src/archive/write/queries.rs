//! The queries through which the rest of an instance learns what its archive contains. IO.

use std::collections::BTreeSet;
use std::time::Duration;

use etcd_syncer_base::etcd::ids::{ClusterId, MemberId, RaftIndex};
use tokio::time::timeout;

use super::archiver::Archiver;
use crate::range::Range;

const LISTED_WITHIN: Duration = Duration::from_secs(3);

impl Archiver {
    /// Returns true if the store responds within `LISTED_WITHIN`, and has no base of the stream.
    pub async fn is_known_to_be_empty(&self) -> bool {
        if !self.inventory.catalog.borrow().bases.is_empty() {
            return false;
        }
        let listed = timeout(LISTED_WITHIN, self.settings.store.has_no_base()).await;
        matches!(listed, Ok(Ok(true)))
    }

    /// Returns the members that must not be copied while another member can serve, as far as the
    /// store has been listed.
    pub fn distrusted_members(&self) -> BTreeSet<MemberId> {
        self.inventory.catalog.borrow().distrusted_members()
    }

    /// Returns the cluster of the newest segment in the store.
    pub fn last_cluster(&self) -> Option<ClusterId> {
        let catalog = self.inventory.catalog.borrow();
        let newest = catalog.segments.iter().max_by_key(|segment| segment.content.time);
        newest.map(|segment| segment.timeline.cluster)
    }

    /// Returns the index at which the log of the store's newest history ends, or 0 without such a
    /// log.
    pub fn last_index(&self) -> RaftIndex {
        let catalog = self.inventory.catalog.borrow();
        let ranges = catalog.ranges();
        let newest = ranges.last().map(Range::timeline);
        let log = ranges.iter().rfind(|range| {
            let timeline = range.timeline();
            !timeline.is_watch()
                && newest.is_some_and(|newest| catalog.are_joined(newest, timeline))
        });
        log.map(|range| range.last).unwrap_or_default()
    }
}
