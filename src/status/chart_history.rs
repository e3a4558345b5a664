//! Records lag, sync state and write rate for the last hour, for the charts of the web page
//! (`/history`). Pure; times are arguments.

use std::collections::VecDeque;
use std::time::Duration;

use serde::Serialize;
use tokio::time::Instant;

use super::page::json_schema::Page;
use super::page::phase::PhaseName;

/// The time span of a point.
const EVERY: Duration = Duration::from_secs(10);
const POINTS_MAX: usize = 360;

/// The points of the last hour, and the point that is still being accumulated.
#[derive(Debug, Default)]
pub(super) struct ChartHistory {
    points: VecDeque<Point>,
    open: Option<OpenPoint>,
    /// The replicated revision of the primary at the last sample.
    revision: Option<i64>,
}

#[derive(Debug)]
struct OpenPoint {
    began: Instant,
    point: Point,
}

/// Aggregates the samples of one interval: the worst lag and sync state, and the sum of writes.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Point {
    /// `None` if the lag was unknown in any sample.
    lag_seconds: Option<f64>,
    /// `None` if this instance was passive.
    is_in_sync: Option<bool>,
    /// `None` unless the phase was `streaming` in every sample.
    writes: Option<i64>,
}

/// The points as one array per series, oldest first.
#[derive(Debug, Serialize)]
pub(super) struct HistoryPage {
    /// When the last point ended, in seconds since the Unix epoch.
    until: f64,
    interval_seconds: u64,
    points_max: usize,
    lag_seconds: Vec<Option<f64>>,
    in_sync: Vec<Option<bool>>,
    writes_per_second: Vec<Option<f64>>,
}

impl Point {
    fn merge(self, next: Self) -> Self {
        Self {
            lag_seconds: self
                .lag_seconds
                .zip(next.lag_seconds)
                .map(|(earlier, later)| earlier.max(later)),
            is_in_sync: match (self.is_in_sync, next.is_in_sync) {
                (Some(was), Some(is)) => Some(was && is),
                (was, is) => was.or(is),
            },
            writes: self.writes.zip(next.writes).map(|(earlier, later)| earlier + later),
        }
    }
}

impl ChartHistory {
    /// Adds a sample. Must be called once a second.
    pub(super) fn note(&mut self, now: Instant, page: &Page) {
        let is_starting = self.open.is_none() && page.uptime_seconds < EVERY.as_secs_f64();
        if is_starting && page.not_in_sync.is_some() {
            // A quick start is no outage, but would mark a whole point as out of sync.
            return;
        }
        let is_following = page.phase == PhaseName::Streaming;
        let revision = is_following.then_some(page.revision.primary);
        let before = std::mem::replace(&mut self.revision, revision);
        let point = Point {
            lag_seconds: page.known_lag().map(|lag| lag.seconds),
            is_in_sync: (page.phase != PhaseName::Waiting).then_some(page.not_in_sync.is_none()),
            // The revision jump caused by an installation must not count as writes on the primary.
            writes: revision.zip(before).map(|(revision, before)| (revision - before).max(0)),
        };
        let Some(open) = &mut self.open else {
            self.open = Some(OpenPoint { began: now, point });
            return;
        };
        let passed = now.saturating_duration_since(open.began).as_secs() / EVERY.as_secs();
        if passed == 0 {
            open.point = open.point.merge(point);
            return;
        }
        // Fill in empty points for the time in which the process was suspended.
        let missed = usize::try_from(passed - 1).unwrap_or(POINTS_MAX);
        self.points.push_back(open.point);
        let empty_points = std::iter::repeat_n(Point::default(), missed.min(POINTS_MAX));
        self.points.extend(empty_points);
        let surplus = self.points.len().saturating_sub(POINTS_MAX);
        self.points.drain(..surplus);
        open.began += EVERY.saturating_mul(u32::try_from(passed).unwrap_or(u32::MAX));
        open.point = point;
    }

    /// `unix_time` is the current time in seconds since the Unix epoch.
    pub(super) fn page(&self, now: Instant, unix_time: f64) -> HistoryPage {
        let open_for = self
            .open
            .as_ref()
            .map_or(Duration::ZERO, |open| now.saturating_duration_since(open.began));
        let per_second = |writes: i64| {
            let writes = u32::try_from(writes).unwrap_or(u32::MAX);
            f64::from(writes) / EVERY.as_secs_f64()
        };
        let points = self.points.iter();
        HistoryPage {
            until: (unix_time - open_for.as_secs_f64()).round(),
            interval_seconds: EVERY.as_secs(),
            points_max: POINTS_MAX,
            lag_seconds: points.clone().map(|point| point.lag_seconds).collect(),
            in_sync: points.clone().map(|point| point.is_in_sync).collect(),
            writes_per_second: points.map(|point| point.writes.map(per_second)).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use etcd_syncer_base::etcd::ids::{RaftIndex, Revision};

    use super::*;
    use crate::{Board, Phase};

    #[test]
    fn only_a_slow_start_counts_as_out_of_sync() {
        for (ready_after, expected) in [(1, true), (15, false)] {
            let board = Board::new("test", String::new(), Vec::new());
            let at = |second| board.facts.started + Duration::from_secs(second);
            let mut history = ChartHistory::default();
            for second in 0..30 {
                let mut page = Page::of(&board, at(second));
                page.not_in_sync.take_if(|_| second >= ready_after);
                history.note(at(second), &page);
            }
            assert_eq!(history.page(at(30), 0.0).in_sync[0], Some(expected));
        }
    }

    #[test]
    fn history_keeps_an_hour_of_the_worst_values_per_ten_seconds() {
        let start = Instant::now();
        let at = |second| start + Duration::from_secs(second);
        let mut board = Board::new("test", String::new(), Vec::new());
        let mut history = ChartHistory::default();
        let mut note = |second: u64, phase: Phase| {
            board.facts.set_phase(phase);
            board.facts.learner.send_modify(|view| {
                view.last_heard = Some(at(second));
                view.behind_since = (second == 13).then(|| at(11));
                view.leader_commit = RaftIndex(1);
            });
            board.facts.replica.follow.send_modify(|view| {
                view.durable = RaftIndex(1);
                view.primary_revision = Revision(i64::try_from(second).unwrap() * 5);
            });
            history.note(at(second), &Page::of(&board, at(second)));
        };
        (0..=20).for_each(|second| note(second, Phase::Streaming));
        note(25, Phase::Waiting("x".into()));
        note(51, Phase::Streaming);
        let page = history.page(at(52), 1_000.0);
        assert_eq!(page.until, 998.0);
        assert_eq!(page.lag_seconds, [Some(0.0), Some(2.0), None, None, None]);
        assert_eq!(page.in_sync, [Some(true), Some(true), Some(true), None, None]);
        assert_eq!(page.writes_per_second, [None, Some(5.0), None, None, None]);
        (52..5_000).for_each(|second| history.note(at(second), &Page::of(&board, at(second))));
        assert_eq!(history.page(at(5_000), 1.0).in_sync.len(), POINTS_MAX);
    }
}
