//! Whether an aligned standby gets its backlog one revision at a time, or merged. Pure.
//!
//! Merging is many times as fast, and gives the standby another history. It begins only if the
//! exact way takes too long. It resumes at once while the same burst lasts: a promotion compacts
//! exact revisions between two merges, too, so they are not worth their lag.

use std::time::{Duration, Instant};

use super::pace::Pace;

/// So few entries are never merged.
pub(super) const FEW: usize = 500;
/// Between two estimates.
const ESTIMATE_EVERY: Duration = Duration::from_millis(200);
/// A backlog that is too long at this age came at once, as after an absence. One that grows slowly
/// gets half the limit first: the standby may be slow for just a few seconds.
const AT_ONCE: Duration = Duration::from_secs(2);
/// A backlog so soon after a merge and its padding is of the same burst.
const SAME_BURST: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Merging {
    pace: Pace,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, Default)]
enum Stage {
    #[default]
    Following,
    Behind {
        since: Instant,
        estimated: Instant,
    },
    Merging,
    /// Few entries wait again. Revisions were owed until then.
    Merged(Instant),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Way {
    Exact,
    Merged,
    /// The exact way exceeds the limit. The caller [begins](Merging::begin) a merge.
    TooLong,
    /// The exact way takes so long, which may be too long for a command that waits.
    Takes(Duration),
}

impl Merging {
    /// Entries were written one revision at a time, while so many more were waiting.
    pub(super) fn note(&mut self, entries: usize, took: Duration, waiting: usize) {
        if waiting > FEW {
            self.pace.note(entries, took);
        }
    }

    pub(super) fn begin(&mut self) {
        self.stage = Stage::Merging;
    }

    /// The next backlog is judged afresh.
    pub(super) fn end(&mut self) {
        *self = Self::default();
    }

    /// For so many entries or revisions that are received and not written.
    pub(super) fn way(
        &mut self,
        now: Instant,
        waiting: usize,
        is_owing: bool,
        limit: Duration,
    ) -> Way {
        match (self.stage, waiting > FEW) {
            (Stage::Merging, true) => return Way::Merged,
            (Stage::Merging, false) => self.stage = Stage::Merged(now),
            (Stage::Merged(then), true) if is_owing || now - then < SAME_BURST => {
                self.begin();
                return Way::Merged;
            }
            (Stage::Merged(_), false) if is_owing => self.stage = Stage::Merged(now),
            (Stage::Merged(then), false) if now - then < SAME_BURST => {}
            (Stage::Merged(_), _) | (_, false) => self.end(),
            (Stage::Following, true) => {
                self.stage = Stage::Behind {
                    since: now,
                    estimated: now,
                }
            }
            (Stage::Behind { estimated, .. }, true) if now - estimated < ESTIMATE_EVERY => {}
            (Stage::Behind { since, .. }, true) => {
                self.stage = Stage::Behind {
                    since,
                    estimated: now,
                };
                return self.estimate(waiting, now - since, limit);
            }
        }
        Way::Exact
    }

    fn estimate(&self, waiting: usize, age: Duration, limit: Duration) -> Way {
        match self.pace.time_for(waiting) {
            Some(time) if time > limit && !(AT_ONCE..limit / 2).contains(&age) => Way::TooLong,
            Some(time) => Way::Takes(time),
            None => Way::Exact,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Way::{Exact, Merged, Takes, TooLong};
    use super::*;

    /// Milliseconds, entries waiting, whether revisions are owed, and the way expected.
    type Step = (u64, usize, bool, Way);

    const ABSENCE: [Step; 2] = [(0, 50_000, false, Exact), (200, 50_000, false, TooLong)];

    /// With a limit of 30 s, on a standby that has taken 1,000 revisions a second.
    fn play(steps: impl IntoIterator<Item = Step>) {
        let (mut merging, zero) = (Merging::default(), Instant::now());
        (0..100).for_each(|_| merging.note(8, Duration::from_millis(8), 50_000));
        for (millis, waiting, is_owing, expected) in steps {
            let now = zero + Duration::from_millis(millis);
            let way = merging.way(now, waiting, is_owing, Duration::from_secs(30));
            assert_eq!(way, expected, "at {millis} ms");
            if way == TooLong {
                merging.begin();
            }
        }
    }

    #[test]
    fn a_backlog_that_grows_gets_half_the_limit() {
        play([
            (0, 600, false, Exact),
            (14_000, 40_000, false, Takes(Duration::from_secs(40))),
            (15_000, 30_000, false, Takes(Duration::from_secs(30))),
            (16_000, 30_001, false, TooLong),
        ]);
    }

    #[test]
    fn a_merge_lasts_until_its_backlog_is_written() {
        play(
            ABSENCE
                .into_iter()
                .chain([(9_000, FEW + 1, false, Merged), (9_001, FEW, true, Exact)]),
        );
    }

    #[test]
    fn a_merge_resumes_in_the_same_burst() {
        play(ABSENCE.into_iter().chain([
            (300, 0, true, Exact),
            (9_000, 0, true, Exact),
            (9_100, 9, false, Exact),
            (9_300, 600, false, Merged),
        ]));
    }

    #[test]
    fn a_later_backlog_is_timed_afresh() {
        let later = [1_400, 1_500, 1_900].map(|millis| (millis, 50_000, false, Exact));
        play(
            ABSENCE
                .into_iter()
                .chain([(300, 0, true, Exact)])
                .chain(later),
        );
    }
}
