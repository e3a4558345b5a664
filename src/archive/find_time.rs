//! Finds the places in a range's log at which the instance's clock showed a given time. Pure.
//!
//! The clock may have been stepped, so it can pass one time more than once, or jump over it. The
//! spool ends a segment on both sides of a step, so the segments' names show every step.

use std::time::Duration;

use etcd_syncer_base::etcd::ids::RaftIndex;
use etcd_syncer_base::time::Timestamp;

use super::object::Base;
use super::range::{Range, first_time_after};
use crate::segment_timing::RECORDED_STEP_MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Moment {
    pub(super) time: Timestamp,
    /// How many of the range's segments precede the moment, whatever times they have.
    pub(super) segments_before: usize,
    /// The same, including the segment in which the moment lies. A moment at the end of a segment
    /// does not need the next one, which may be damaged.
    pub(super) segments_needed: usize,
    /// How many of the range's segments precede the next step back of the clock.
    pub(super) segments_before_step: usize,
    /// False if the instance was stopped at the moment, or the clock jumped over the time.
    pub(super) is_recorded: bool,
}

impl Range<'_> {
    /// In log order. There is at most one between two steps back.
    pub(super) fn moments(&self, time: Timestamp) -> Vec<Moment> {
        let mut moments: Vec<Moment> = Vec::new();
        let mut clock = self.start_time();
        let count = self.segments.len();
        let at = |segments_before, is_recorded| Moment {
            time,
            segments_before,
            segments_needed: segments_before,
            segments_before_step: count,
            is_recorded,
        };
        for (place, segment) in self.segments.iter().enumerate() {
            let next = first_time_after(segment, self.index_after(place)).unwrap_or(clock);
            if clock == time && (time < next || next.is_step_back_from(clock)) {
                moments.push(at(place, true));
            } else if clock < time && time < next {
                moments.push(Moment {
                    segments_needed: place + 1,
                    ..at(place, next.since(clock) <= RECORDED_STEP_MAX)
                });
            }
            if next.is_step_back_from(clock) {
                if let Some(moment) = moments.last_mut() {
                    moment.segments_before_step = moment.segments_before_step.min(place);
                }
                clock = next;
            }
            clock = clock.max(next);
            if (clock..segment.content.time).contains(&time) {
                moments.push(Moment { segments_needed: place + 1, ..at(place, true) });
            }
            clock = clock.max(segment.content.time);
        }
        if (clock..=self.until).contains(&time) {
            moments.push(at(count, time.since(clock) <= RECORDED_STEP_MAX));
        }
        moments
    }

    /// How long the segment was recorded in which the moment lies. It is long if the entries were
    /// held up. For a folded run, this is the average.
    pub(super) fn span_at(&self, moment: Moment) -> Duration {
        let time_after = |segments: usize| {
            let last = self.segments[..segments].last();
            last.map_or(self.start_time(), |segment| segment.content.time)
        };
        let needed = self.segments[moment.segments_before..moment.segments_needed].first();
        let segments = needed.map_or(1, |run| run.content.segments);
        time_after(moment.segments_needed).since(time_after(moment.segments_before)) / segments
    }

    pub(super) fn has_step_back(&self) -> bool {
        let mut neighbours = self.segments.windows(2);
        neighbours.any(|pair| {
            let next = first_time_after(pair[1], pair[0].content.last);
            next.is_some_and(|next| next.is_step_back_from(pair[0].content.time))
        })
    }

    /// True if the base contains no write from after the moment.
    pub(super) fn is_before(&self, base: Base, moment: Moment) -> bool {
        let has_same_clock = moment.segments_before_step == self.segments.len()
            || base.index < self.index_after(moment.segments_before_step);
        base.index <= self.index_after(moment.segments_before)
            || has_same_clock && base.time <= moment.time
    }

    /// Where the log ends after this many of the range's segments.
    pub(super) fn index_after(&self, segments: usize) -> RaftIndex {
        let last = self.segments[..segments].last();
        last.map_or(self.first.content.index, |segment| segment.content.last)
    }
}
