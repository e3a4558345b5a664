//! Decides when a timeline needs another base. Pure.

use std::time::Duration;

use etcd_syncer_base::time::Timestamp;

use super::catalog::Catalog;
use super::encryption::KeyId;
use super::note::Verdict;
use super::object::{Base, Object, Timeline};
use super::range::first_time_after;
use super::standing::Standing;
use crate::segment_timing::RECORDED_STEP_MAX;

pub(super) const BASE_EVERY: Duration = Duration::from_secs(24 * 3600);
/// A longer log makes a restore noticeably slower.
const ENTRIES_MAX: u64 = 2_000_000;
const LOG_BYTES_MAX: u64 = 1 << 30;
/// A log of this many times its base dominates a restore, and a further base adds little to it.
const LOG_TO_BASE_MAX: u64 = 20;
/// A shorter log is read within seconds, however small its base is.
const LOG_BYTES_MIN: u64 = 64 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BaseReason {
    /// The latest entries cannot be restored from any base.
    Gap,
    /// An entry of the upgrade may be impossible to evaluate.
    Upgrade,
    /// A watch has stood in for the log, and continues until the log has a new base.
    Handover,
    Age,
    LogSize,
    /// A base differs from the log, and a further member must show which is right.
    Dispute,
    /// Only one member vouches for the last base.
    Confirmation,
    /// The latest state must not depend on an earlier key, which may get lost.
    NewKey,
}

impl BaseReason {
    pub(super) fn needs_further_member(self) -> bool {
        matches!(self, Self::Dispute | Self::Confirmation)
    }

    pub(super) fn describe(self) -> &'static str {
        match self {
            Self::Gap => "no earlier base leads to the latest writes",
            Self::Upgrade => "the primary's version has changed",
            Self::Handover => "the raft log takes over from a watch",
            Self::Age => "the previous base is old",
            Self::LogSize => "the log since the previous base is long",
            Self::Dispute => "another member's base differs from the log",
            Self::Confirmation => "another member must confirm the previous base",
            Self::NewKey => "the encryption key has changed",
        }
    }
}

impl Catalog {
    pub(super) fn why_base_is_due(
        &self,
        timeline: Timeline,
        retention: Duration,
        now: Timestamp,
    ) -> Option<BaseReason> {
        let newest = self.segments.iter().rfind(|base| base.timeline == timeline)?.content;
        let range = self.last_usable_range(timeline);
        let Some(range) = range.filter(|range| self.reaches_end_of_log(range)) else {
            return Some(BaseReason::Gap);
        };
        // A doubted base counts here, or a damaged member would be asked for one after another.
        let bases = self.bases_of(timeline).filter(|base| {
            range.bases.binary_search(base).is_ok()
                || self.is_doubted(base.id()) && *base > range.first
        });
        let bases = Vec::from_iter(bases);
        let base = *bases.last()?;
        let log =
            || range.segments.iter().filter(|segment| segment.content.last > base.content.index);
        // A run that was folded before the base was stored may have most of its bytes before it.
        let later = log().filter(|run| first_time_after(run, base.content.index).is_some());
        let bytes: u64 = later.map(|run| run.bytes).sum();
        let bytes_max = base.bytes.saturating_mul(LOG_TO_BASE_MAX);
        let is_long = base.content.index.distance_to(range.last) > ENTRIES_MAX
            || bytes > bytes_max.clamp(LOG_BYTES_MIN, LOG_BYTES_MAX);
        let has_one_version = newest.versions.is_some_and(|range| range.lowest == range.highest);
        // A base with a date in the future was taken with a wrong clock, and has an unknown age.
        let has_recent_base = bases.iter().any(|other| {
            other.content.index == base.content.index
                && now.since(other.content.time) <= BASE_EVERY.min(retention / 2)
                && other.content.time.since(now) <= RECORDED_STEP_MAX
        });
        if has_one_version && log().any(|segment| segment.content.versions != newest.versions) {
            Some(BaseReason::Upgrade)
        } else if self.has_watch_after(base, now) {
            Some(BaseReason::Handover)
        } else if !has_recent_base {
            Some(BaseReason::Age)
        } else {
            (is_long && bytes > base.bytes).then_some(BaseReason::LogSize)
        }
    }

    /// The last agreed base, if only a further base can confirm it.
    pub(super) fn unconfirmed_last_base(&self, timeline: Timeline) -> Option<Object<Base>> {
        let last = self.last_agreed_base(timeline)?;
        // The log before the base was lost. Until a segment follows, that log may still arrive.
        let is_incomparable = || {
            let range = self.last_usable_range(timeline);
            range.is_some_and(|range| *range.first == last && !range.segments.is_empty())
        };
        match self.standings()[&last] {
            Standing::Unconfirmed(_) | Standing::Distrusted(_) => {
                (self.has_verdict(last.id(), Verdict::Unconfirmed) || is_incomparable())
                    .then_some(last)
            }
            // An open dispute asks for a further base itself.
            Standing::Disputed(_) | Standing::Tied(_) => None,
            Standing::Trusted | Standing::Contradicted(_) | Standing::Doubted => None,
        }
    }

    /// True if the latest state has no base that `key` has encrypted.
    pub(super) fn needs_base_for_key(&self, timeline: Timeline, key: KeyId) -> bool {
        let Some(range) = self.last_usable_range(timeline) else {
            return false;
        };
        let newest = range.last_base().content.index;
        let mut bases = self.bases_of(timeline).filter(|base| base.content.index >= newest);
        !bases.any(|base| base.key == Some(key))
    }

    /// True if a watch of the same group was still recorded well after this base of a log.
    fn has_watch_after(&self, base: &Object<Base>, now: Timestamp) -> bool {
        let members = self.members_of(base.timeline).into_iter();
        let mut watches = members.filter(|member| member.is_watch() && !base.timeline.is_watch());
        watches.any(|watch| {
            self.segments_of(watch).next_back().is_some_and(|last| {
                let time = last.content.time;
                time <= now && time.since(base.content.time) > RECORDED_STEP_MAX
            })
        })
    }
}
