//! Decides when a timeline needs another base. Pure.

use std::time::Duration;

use super::catalog::Catalog;
use super::object::Timeline;
use super::time::Timestamp;

const BASE_EVERY: Duration = Duration::from_secs(24 * 3600);
/// A longer log makes a restore noticeably slower.
const ENTRIES_MAX: u64 = 2_000_000;
const LOG_BYTES_MAX: u64 = 1 << 30;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BaseReason {
    /// No base leads to the latest entries.
    Gap,
    /// An entry of the upgrade may be impossible to evaluate.
    Upgrade,
    Age,
    LogSize,
}

impl Catalog {
    pub(super) fn why_base_is_due(
        &self,
        timeline: Timeline,
        retention: Duration,
        now: Timestamp,
    ) -> Option<BaseReason> {
        let newest = self
            .segments
            .iter()
            .rfind(|it| it.timeline == timeline)?
            .content;
        let ranges = self
            .ranges()
            .into_iter()
            .filter(|it| it.first.timeline == timeline);
        let Some(range) = ranges
            .max_by_key(|it| it.last)
            .filter(|it| it.last >= newest.last)
        else {
            return Some(BaseReason::Gap);
        };
        let base = range.last_base();
        let log = || {
            range
                .segments
                .iter()
                .filter(|it| it.content.last > base.content.index)
        };
        let bytes: u64 = log().map(|it| it.bytes).sum();
        let is_long =
            base.content.index.distance_to(range.last) > ENTRIES_MAX || bytes > LOG_BYTES_MAX;
        let has_one_version = newest.versions.lowest == newest.versions.highest;
        if has_one_version && log().any(|it| it.content.versions != newest.versions) {
            Some(BaseReason::Upgrade)
        } else if now.since(base.content.time) > BASE_EVERY.min(retention / 2) {
            Some(BaseReason::Age)
        } else {
            (is_long && bytes > base.bytes).then_some(BaseReason::LogSize)
        }
    }
}
