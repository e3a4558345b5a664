//! Decides when each scope of the archive is listed again. The pause after a listing is
//! proportional to the number of objects in its scope, so an instance lists a bounded number of
//! objects per second on average, whatever the archive's size. Pure.
//!
//! `Newest` may use 4 objects per second. `SinceBase` and the old segments (`list_old_segments`)
//! may each use 8, which makes about 20 in total. `AllTimelines` adds little in a large archive,
//! because it skips the chains of runs.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

const ROUND_INTERVAL_MIN: Duration = Duration::from_secs(10);
const ROUND_INTERVAL_MAX: Duration = Duration::from_secs(45);
const ROUND_INTERVAL_PER_OBJECT: Duration = Duration::from_millis(5);
/// The number of segments in a day under a steady trickle of writes. A base is taken daily, so no
/// more segments follow one base.
const SEGMENTS_PER_DAY: usize = 21_600;

/// The part of the archive that a periodic listing covers, from the narrowest to the widest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ListingScope {
    /// The notes, and the bases and the last segments of the instance's timeline.
    Newest,
    /// The objects of `Newest`, and all segments since the last base.
    SinceBase,
    /// All timelines, except for the segments in their chains of runs.
    AllTimelines,
}

impl ListingScope {
    /// Returns the pause after a listing of this scope that has covered so many objects. For
    /// `AllTimelines`, the count includes the skipped chains, so it is limited to one day's
    /// segments.
    fn pause_after(self, objects: usize) -> Duration {
        match self {
            Self::Newest => Duration::from_secs(objects as u64) / 4,
            Self::SinceBase => ListingBudget::time_to_list(objects),
            Self::AllTimelines => ListingBudget::time_to_list(objects.min(SEGMENTS_PER_DAY)),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct ListingBudget {
    /// The earliest time for each scope's next listing. A scope without an entry is due at once.
    due: BTreeMap<ListingScope, Instant>,
}

impl ListingBudget {
    /// Returns the pause between two rounds, each of which lists the scope that is due. The pause
    /// grows with the number of objects in the archive, because a larger archive needs more
    /// requests in each round.
    pub(super) fn round_interval(objects: usize) -> Duration {
        let delay =
            ROUND_INTERVAL_PER_OBJECT.saturating_mul(u32::try_from(objects).unwrap_or(u32::MAX));
        ROUND_INTERVAL_MAX.min(ROUND_INTERVAL_MIN + delay)
    }

    /// Returns the time that the budget allots to a listing of so many objects.
    pub(super) fn time_to_list(objects: usize) -> Duration {
        Duration::from_secs(objects as u64) / 8
    }

    /// Records that a listing has covered so many objects, and sets the time of that scope's next
    /// listing.
    pub(super) fn record_listing(&mut self, scope: ListingScope, objects: usize, now: Instant) {
        self.due.insert(scope, now + scope.pause_after(objects));
        if scope == ListingScope::AllTimelines {
            // The listing at start-up has included the segments since the last base, so the first
            // listing of that scope can wait too.
            let pause = ListingScope::SinceBase.pause_after(objects.min(SEGMENTS_PER_DAY));
            self.due.entry(ListingScope::SinceBase).or_insert(now + pause);
        }
    }

    /// Returns the widest scope that is due, if any.
    pub(super) fn widest_due(&self, now: Instant) -> Option<ListingScope> {
        let mut scopes =
            [ListingScope::AllTimelines, ListingScope::SinceBase, ListingScope::Newest].into_iter();
        scopes.find(|scope| self.due.get(scope).is_none_or(|due| *due <= now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run::RUN_SEGMENTS_MAX;
    use crate::summary::PAGE_OBJECTS;

    const DAY: Duration = Duration::from_secs(24 * 3600);
    /// The size of one object in a listing of MinIO.
    const LISTED_BYTES: usize = 331;

    #[test]
    fn no_day_lists_a_gigabyte() {
        for days in [1, 7, 70] {
            let total = days * (SEGMENTS_PER_DAY + 3);
            let start = Instant::now();
            let mut budget = ListingBudget::default();
            budget.record_listing(ListingScope::AllTimelines, total, start);
            let mut daily = [0; 14];
            let mut elapsed = Duration::ZERO;
            let mut runs_due = Duration::ZERO;
            while let Some(listed) =
                daily.get_mut(usize::try_from(elapsed.as_secs() / DAY.as_secs()).unwrap())
            {
                if let Some(scope) = budget.widest_due(start + elapsed) {
                    let covered = match scope {
                        ListingScope::Newest => 3 * days + 50,
                        ListingScope::SinceBase => 3 * days + SEGMENTS_PER_DAY,
                        ListingScope::AllTimelines => total,
                    };
                    budget.record_listing(scope, covered, start + elapsed);
                    *listed += LISTED_BYTES
                        * match scope {
                            ListingScope::Newest | ListingScope::SinceBase => covered,
                            ListingScope::AllTimelines => 3 * days + 2 * PAGE_OBJECTS,
                        };
                }
                if elapsed >= runs_due {
                    let objects = RUN_SEGMENTS_MAX as usize;
                    runs_due = elapsed + ListingBudget::time_to_list(objects);
                    *listed += (objects + PAGE_OBJECTS) * LISTED_BYTES;
                }
                elapsed += ListingBudget::round_interval(total);
            }
            assert!(daily.iter().all(|bytes| *bytes < 1_000_000_000), "{days}: {daily:?}");
        }
    }

    #[test]
    fn a_small_archive_is_listed_completely_within_a_minute() {
        for objects in 0..=350 {
            let pause = ListingScope::AllTimelines.pause_after(objects)
                + ListingBudget::round_interval(objects);
            assert!(pause < Duration::from_secs(60), "{objects}");
        }
    }
}
