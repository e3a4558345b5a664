//! The policy that decides whether an aligned standby's backlog is replayed exactly, one revision
//! at a time, or merged. Pure.
//!
//! Merging is many times faster, but makes the standby's history differ from the primary's. With
//! ordered writes it is the last resort, for a standby that keeps falling behind.
//!
//! The client API alone is too slow for a busy primary, and a backlog is lost if the primary fails.
//! So the default then favours low lag: see [`ReplayLimit`]. Shortly after a merge the threshold is
//! lower, because a promotion also compacts the exact revisions between two merges.

use std::time::Duration;

use tokio::time::Instant;

use super::replay_rate::ReplayRate;

/// The value of `--exact-replay-max`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplayLimit {
    /// With ordered writes, no limit unless the standby keeps falling behind. Without them, one
    /// second, or until the replay deadline that is set after an outage.
    Auto,
    Fixed(Duration),
}

/// The lag that exact replay may add to live traffic by default.
const LIVE_LAG_MAX: Duration = Duration::from_secs(1);
/// The lag that exact replay may add within [`RECENTLY`] of a merge.
const LAG_AFTER_MERGE_MAX: Duration = Duration::from_millis(250);
const RECENTLY: Duration = Duration::from_secs(3);

/// With ordered writes, a backlog is merged once it has grown in each of these periods, and takes
/// longer than all of them to replay.
const GROWTH_PERIOD: Duration = Duration::from_secs(10);
const GROWTH_PERIODS: u32 = 3;
/// Ordered writes resume within this time after an outage or an election of the standby.
const RECONNECT_MAX: Duration = Duration::from_secs(10);

/// With a fixed limit, a backlog of up to this many entries is never merged.
const UNMERGED_ENTRIES_MAX: usize = 500;
/// Minimum time between two estimates.
const ESTIMATE_EVERY: Duration = Duration::from_millis(100);
/// A backlog that exceeds a fixed limit within this time arrived all at once, as after an outage,
/// and is merged immediately. One that grows slowly is tolerated for half the limit, because the
/// standby may be slow for only a few seconds.
const SUDDEN_BACKLOG_AGE: Duration = Duration::from_secs(2);
/// With a fixed limit, a backlog this soon after a merge and its padding belongs to the same burst.
const SAME_BURST: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct MergePolicy {
    exact: ReplayRate,
    /// The maximum chain length at the time `exact` was measured.
    chain_len_max: usize,
    /// The rate of merged batches that still end where a key is deleted and created again.
    merged: ReplayRate,
    stage: Stage,
    estimated: Option<Instant>,
    path: WritePath,
    growth: Option<Growth>,
}

#[derive(Clone, Copy, Debug, Default)]
enum WritePath {
    #[default]
    ClientApi,
    Ordered,
    /// Ordered writes have stopped working at this time.
    Interrupted(Instant),
}

/// The size of a backlog at the start of a period, after so many periods in which it has grown.
#[derive(Clone, Copy, Debug)]
struct Growth {
    since: Instant,
    size: usize,
    periods: u32,
}

#[derive(Clone, Copy, Debug, Default)]
enum Stage {
    #[default]
    Following,
    Behind(Instant),
    Merging,
    /// The last time at which revisions were merged or padding was owed.
    Merged(Instant),
}

/// The state of replication before a write.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BacklogSample {
    pub(crate) now: Instant,
    /// Entries or revisions that are received but not written.
    pub(crate) received: usize,
    /// `received`, plus those that the primary is known to have but has not sent yet.
    pub(crate) known: usize,
    /// Padding is owed, so batches are merged in any case.
    pub(crate) is_owing: bool,
    /// The deadline for replaying the backlog of an outage exactly.
    pub(crate) deadline: Option<Instant>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    Exact,
    /// Exact replay is within the limit and would take this long, which may still be too long for a
    /// waiting command.
    Takes(Duration),
    /// Exact replay would exceed this limit. The caller [begins](MergePolicy::begin) a merge.
    TooLong(Duration),
    Merged,
    /// Merged batches are too slow as well, because keys that are created again end them. Merge
    /// across those keys too.
    MergedFully,
}

impl MergePolicy {
    /// Records the duration of an exact write that left a backlog.
    pub(crate) fn note_exact(&mut self, now: Instant, entries: usize, took: Duration) {
        self.exact.note(now, entries, took);
    }

    /// Records the duration of a merged write, unless it was [merged fully](Decision::MergedFully).
    pub(crate) fn note_merged(&mut self, now: Instant, entries: usize, took: Duration) {
        self.merged.note(now, entries, took);
    }

    /// Discards the measurements when the write path changes: ordered writes and the client API
    /// differ too much in speed.
    pub(crate) fn note_chain_len_max(&mut self, now: Instant, len: usize) {
        self.path = match self.path {
            _ if len > 1 => WritePath::Ordered,
            WritePath::Ordered => WritePath::Interrupted(now),
            WritePath::Interrupted(then) if now - then < RECONNECT_MAX => self.path,
            WritePath::Interrupted(_) | WritePath::ClientApi => WritePath::ClientApi,
        };
        if std::mem::replace(&mut self.chain_len_max, len) != len {
            self.exact = ReplayRate::default();
        }
    }

    pub(crate) fn begin(&mut self) {
        self.stage = Stage::Merging;
    }

    /// Resets the policy, so that the next backlog is measured from scratch.
    pub(crate) fn end(&mut self) {
        *self = Self { path: self.path, ..Self::default() };
    }

    pub(crate) fn is_recent(&self) -> bool {
        matches!(self.stage, Stage::Merging | Stage::Merged(_))
    }

    pub(crate) fn decide(&mut self, backlog: BacklogSample, limit: ReplayLimit) -> Decision {
        match limit {
            ReplayLimit::Auto => self.decide_auto(backlog),
            ReplayLimit::Fixed(Duration::ZERO) if backlog.received > UNMERGED_ENTRIES_MAX => {
                self.merge(backlog, Duration::ZERO)
            }
            ReplayLimit::Fixed(Duration::ZERO) => Decision::Exact,
            ReplayLimit::Fixed(limit) => self.decide_fixed(backlog, limit),
        }
    }

    fn decide_auto(&mut self, backlog: BacklogSample) -> Decision {
        let BacklogSample { now, received, .. } = backlog;
        let until_deadline =
            backlog.deadline.map(|deadline| deadline.saturating_duration_since(now));
        let limit = until_deadline.unwrap_or_default().max(LIVE_LAG_MAX);
        if backlog.is_owing {
            self.stage = Stage::Merged(now);
        }
        // A merged batch can consist of one revision, and then leaves no padding owed.
        let is_unfinished = matches!(self.stage, Stage::Merging)
            && self.exact.time_for(now, received) > Some(LAG_AFTER_MERGE_MAX);
        if backlog.is_owing || is_unfinished {
            return self.merge(backlog, limit);
        }
        if !matches!(self.path, WritePath::ClientApi) {
            self.stage = Stage::Following;
            return self.decide_ordered(backlog);
        }
        let limit = match self.stage {
            Stage::Merging => {
                self.stage = Stage::Merged(now);
                LAG_AFTER_MERGE_MAX
            }
            Stage::Merged(then) if now - then < RECENTLY => LAG_AFTER_MERGE_MAX,
            Stage::Merged(_) | Stage::Following | Stage::Behind(_) => {
                self.stage = Stage::Following;
                limit
            }
        };
        // A single entry cannot be merged.
        match self.estimate(backlog).filter(|_| received > 1) {
            Some(time) if time > limit => Decision::TooLong(limit),
            Some(time) => Decision::Takes(time),
            None => Decision::Exact,
        }
    }

    fn decide_ordered(&mut self, backlog: BacklogSample) -> Decision {
        let BacklogSample { now, known, .. } = backlog;
        let first = Growth { since: now, size: known, periods: 0 };
        let growth = self.growth.get_or_insert(first);
        if now - growth.since >= GROWTH_PERIOD {
            let periods = if known > growth.size { growth.periods + 1 } else { 0 };
            *growth = Growth { periods, ..first };
        }
        let keeps_growing = growth.periods >= GROWTH_PERIODS;
        let limit = GROWTH_PERIOD * GROWTH_PERIODS;
        match self.estimate(backlog).filter(|_| backlog.received > 1) {
            Some(time) if time > limit && keeps_growing => {
                self.growth = None;
                Decision::TooLong(limit)
            }
            Some(time) => Decision::Takes(time),
            None => Decision::Exact,
        }
    }

    fn decide_fixed(&mut self, backlog: BacklogSample, limit: Duration) -> Decision {
        let BacklogSample { now, is_owing, .. } = backlog;
        match (self.stage, backlog.received > UNMERGED_ENTRIES_MAX) {
            (Stage::Merging, true) => return self.merge(backlog, limit),
            (Stage::Merging, false) => self.stage = Stage::Merged(now),
            (Stage::Merged(then), true) if is_owing || now - then < SAME_BURST => {
                self.begin();
                return self.merge(backlog, limit);
            }
            (Stage::Merged(_), false) if is_owing => self.stage = Stage::Merged(now),
            (Stage::Merged(then), false) if now - then < SAME_BURST => {}
            (Stage::Merged(_), _) | (_, false) => self.end(),
            (Stage::Following, true) => self.stage = Stage::Behind(now),
            (Stage::Behind(since), true) => {
                let is_tolerated = (SUDDEN_BACKLOG_AGE..limit / 2).contains(&(now - since));
                return match self.estimate(backlog) {
                    Some(time) if time > limit && !is_tolerated => Decision::TooLong(limit),
                    Some(time) => Decision::Takes(time),
                    None => Decision::Exact,
                };
            }
        }
        Decision::Exact
    }

    /// Merges fully if merged batches would take longer than `limit` too: they may be slower than
    /// the primary, and never end.
    fn merge(&mut self, backlog: BacklogSample, limit: Duration) -> Decision {
        match self.merged.time_for(backlog.now, backlog.received) {
            Some(time) if time > limit.max(LIVE_LAG_MAX) => Decision::MergedFully,
            Some(_) | None => Decision::Merged,
        }
    }

    /// The estimated duration of exact replay. `None` if it is unknown, or was estimated recently.
    fn estimate(&mut self, BacklogSample { now, known, .. }: BacklogSample) -> Option<Duration> {
        if self.estimated.is_some_and(|at| now - at < ESTIMATE_EVERY) {
            return None;
        }
        self.estimated = Some(now);
        self.exact.time_for(now, known)
    }
}

#[cfg(test)]
mod tests {
    use super::Decision::{Exact, Merged, MergedFully, Takes, TooLong};
    use super::*;

    /// Time in milliseconds, waiting entries, whether padding is owed, and the expected decision.
    type Step = (u64, usize, bool, Decision);

    const LIMIT: Duration = Duration::from_secs(30);
    const FIXED: ReplayLimit = ReplayLimit::Fixed(LIMIT);
    const ABSENCE: [Step; 2] = [(0, 50_000, false, Exact), (200, 50_000, false, TooLong(LIMIT))];

    const fn millis(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    /// Runs the steps against a standby that writes 1,000 entries per second exactly, or 5,000
    /// merged. The outage deadline is `until_deadline` milliseconds after the start.
    fn play(limit: ReplayLimit, until_deadline: u64, steps: impl IntoIterator<Item = Step>) {
        play_on(|_| 1, limit, until_deadline, steps);
    }

    /// Like [`play`], with the length of a chain at each time.
    fn play_on(
        chain_len: impl Fn(u64) -> usize,
        limit: ReplayLimit,
        until_deadline: u64,
        steps: impl IntoIterator<Item = Step>,
    ) {
        let mut merging = MergePolicy::default();
        let zero = Instant::now();
        let mut is_measured = true;
        for (at, waiting, is_owing, expected) in steps {
            let now = zero + millis(at);
            merging.note_chain_len_max(now, chain_len(at));
            for _ in (0..100).filter(|_| is_measured) {
                merging.note_exact(now, 8, millis(8));
                merging.note_merged(now, 40, millis(8));
            }
            let backlog = BacklogSample {
                now,
                received: waiting,
                known: waiting,
                is_owing,
                deadline: Some(zero + millis(until_deadline)),
            };
            let decision = merging.decide(backlog, limit);
            assert_eq!(decision, expected, "at {at} ms");
            if let TooLong(_) = decision {
                merging.begin();
                is_measured = limit == ReplayLimit::Auto;
            }
        }
    }

    fn replayed(at: u64, waiting: usize) -> Step {
        (at, waiting, false, Takes(millis(waiting as u64)))
    }

    #[test]
    fn ordered_writes_replay_any_backlog_that_shrinks() {
        let steps = (0..90).map(|number| replayed(number * 10_000, 900_000 - number as usize));
        play_on(|_| 1_024, ReplayLimit::Auto, 0, steps);
    }

    #[test]
    fn ordered_writes_merge_a_long_backlog_that_keeps_growing() {
        let short = (0..9).map(|number| replayed(number * 10_000, 21_000 + number as usize));
        let long = [
            replayed(90_000, 20_000),
            replayed(100_000, 40_000),
            replayed(110_000, 50_000),
            (120_000, 60_000, false, TooLong(LIMIT)),
        ];
        play_on(|_| 1_024, ReplayLimit::Auto, 0, short.chain(long));
    }

    #[test]
    fn a_short_interruption_of_ordered_writes_merges_nothing() {
        let steps = [
            replayed(0, 9_000),
            replayed(1_000, 9_000),
            replayed(10_900, 9_000),
            (11_000, 9_000, false, TooLong(LIVE_LAG_MAX)),
        ];
        play_on(|at| if at == 0 { 1_024 } else { 1 }, ReplayLimit::Auto, 0, steps);
    }

    #[test]
    fn by_default_live_traffic_waits_a_second_at_most() {
        let steps = [
            (0, 1_000, false, Takes(LIVE_LAG_MAX)),
            (100, 1_001, false, TooLong(LIVE_LAG_MAX)),
            (200, 300, true, Merged),
            (300, 250, false, Takes(LAG_AFTER_MERGE_MAX)),
            (400, 251, false, TooLong(LAG_AFTER_MERGE_MAX)),
            (500, 9, true, Merged),
            (3_500, 1_000, false, Takes(LIVE_LAG_MAX)),
        ];
        play(ReplayLimit::Auto, 0, steps);
    }

    #[test]
    fn by_default_an_outage_allows_exact_replay_until_its_deadline() {
        let steps = [
            (0, 12_000, false, Takes(millis(12_000))),
            (6_000, 6_000, false, Takes(millis(6_000))),
            (7_000, 5_001, false, TooLong(millis(5_000))),
        ];
        play(ReplayLimit::Auto, 12_000, steps);
    }

    #[test]
    fn by_default_create_revisions_are_given_up_if_merging_is_too_slow() {
        let steps = [(0, 5_000, true, Merged), (1, 5_001, true, MergedFully)];
        play(ReplayLimit::Auto, 0, steps);
    }

    #[test]
    fn a_fixed_limit_also_applies_to_merged_batches() {
        let steps = [(201, 150_000, true, Merged), (202, 150_100, true, MergedFully)];
        play(FIXED, 0, ABSENCE.into_iter().chain(steps));
    }

    #[test]
    fn growing_backlog_is_tolerated_for_half_a_fixed_limit() {
        let steps = [
            (0, 600, false, Exact),
            (14_000, 40_000, false, Takes(Duration::from_secs(40))),
            (15_000, 30_000, false, Takes(LIMIT)),
            (16_000, 30_001, false, TooLong(LIMIT)),
        ];
        play(FIXED, 0, steps);
    }

    #[test]
    fn a_merge_lasts_until_its_backlog_is_written() {
        let steps = [
            (9_000, UNMERGED_ENTRIES_MAX + 1, false, Merged),
            (9_001, UNMERGED_ENTRIES_MAX, true, Exact),
        ];
        play(FIXED, 0, ABSENCE.into_iter().chain(steps));
    }

    #[test]
    fn a_merge_resumes_in_the_same_burst() {
        let steps = [
            (300, 0, true, Exact),
            (9_000, 0, true, Exact),
            (9_100, 9, false, Exact),
            (9_300, 600, false, Merged),
        ];
        play(FIXED, 0, ABSENCE.into_iter().chain(steps));
    }

    #[test]
    fn a_later_backlog_is_measured_again() {
        let later = [1_400, 1_500, 1_900].map(|at| (at, 50_000, false, Exact));
        let steps = ABSENCE.into_iter().chain([(300, 0, true, Exact)]);
        play(FIXED, 0, steps.chain(later));
    }
}
