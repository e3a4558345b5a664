//! Finds the places at which a listing itself shows that objects are missing. Pure.
//!
//! A log led to each base that is not marked as a first one. Such a base begins a range only after
//! the earlier objects have expired, or were lost.

use etcd_syncer_base::etcd::ids::RaftIndex;
use etcd_syncer_base::time::Timestamp;

use super::catalog::Catalog;
use super::range::Range;

/// The states before a range that cannot be restored.
#[derive(Clone, Copy, Debug)]
pub(super) struct Hole {
    pub(super) from: Timestamp,
    /// The first entry that is missing. `None` if the timeline's oldest log has no base. An
    /// interrupted expiry leaves the same objects.
    pub(super) missing_entry: Option<RaftIndex>,
}

impl Catalog {
    /// `ranges` is the result of [`Catalog::ranges`], and includes `range`.
    pub(super) fn hole_before(&self, ranges: &[Range<'_>], range: &Range<'_>) -> Option<Hole> {
        let base = Some(range.first).filter(|base| !base.content.is_first)?;
        let earlier =
            ranges.iter().filter(|other| other.timeline() == base.timeline && other.first < base);
        if let Some(previous) = earlier.max_by_key(|other| other.last) {
            let entry = previous.last.next();
            return Some(Hole { from: previous.until, missing_entry: Some(entry) });
        }
        let oldest = self.segments_of(base.timeline).next()?.content;
        (oldest.last < base.content.index)
            .then_some(Hole { from: oldest.first_time, missing_entry: None })
    }
}
