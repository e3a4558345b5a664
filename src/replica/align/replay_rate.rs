//! Estimates for the merge policy how long a backlog takes to write, from the duration of recent
//! writes. Pure.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// An estimate needs this many writes, or [`SAMPLES_MIN`] that together took [`SPAN_ENOUGH`].
const SAMPLES_ENOUGH: usize = 32;
const SPAN_ENOUGH: Duration = Duration::from_millis(200);
/// With three samples, the median is not an outlier.
const SAMPLES_MIN: usize = 3;
/// The maximum number of samples. Beyond [`SAMPLES_KEPT`], samples older than `WINDOW` are dropped.
const SAMPLES_MAX: usize = 256;
const SAMPLES_KEPT: usize = 8;
const WINDOW: Duration = Duration::from_secs(2);
/// Samples are discarded after this long without a write.
const VALID_FOR: Duration = Duration::from_secs(10);
/// Each sample is capped at this multiple of the median.
const OUTLIER: u32 = 8;

#[derive(Debug, Default)]
pub(crate) struct ReplayRate(VecDeque<Sample>);

#[derive(Clone, Copy, Debug)]
struct Sample {
    ended: Instant,
    took: Duration,
    per_entry: Duration,
}

impl ReplayRate {
    /// Records a write of `entries` entries that has just completed.
    pub(crate) fn note(&mut self, now: Instant, entries: usize, took: Duration) {
        let began = now.checked_sub(took).unwrap_or(now);
        if self.is_outdated(began) {
            self.0.clear();
        }
        while let Some(first) = self.0.front()
            && (self.0.len() >= SAMPLES_MAX
                || self.0.len() >= SAMPLES_KEPT && now - first.ended > WINDOW)
        {
            self.0.pop_front();
        }
        let per_entry = took.checked_div(clamped(entries));
        self.0.extend(per_entry.map(|per_entry| Sample { ended: now, took, per_entry }));
    }

    /// The time to write `entries` entries, or `None` without enough recent samples. Outliers are
    /// capped, because a write that waited through an outage does not reflect the standby's speed.
    pub(crate) fn time_for(&self, now: Instant, entries: usize) -> Option<Duration> {
        let span = || self.0.iter().map(|sample| sample.took).sum::<Duration>();
        let count = self.0.len();
        let is_enough = count >= SAMPLES_ENOUGH || count >= SAMPLES_MIN && span() >= SPAN_ENOUGH;
        if !is_enough || self.is_outdated(now) {
            return None;
        }
        let mut times: Vec<_> = self.0.iter().map(|sample| sample.per_entry).collect();
        let (_, median, _) = times.select_nth_unstable(count / 2);
        let longest = median.saturating_mul(OUTLIER);
        let sum: Duration = times.iter().map(|time| longest.min(*time)).sum();
        Some((sum / clamped(count)).saturating_mul(clamped(entries)))
    }

    fn is_outdated(&self, now: Instant) -> bool {
        let last = self.0.back();
        last.is_some_and(|last| now.saturating_duration_since(last.ended) > VALID_FOR)
    }
}

fn clamped(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records consecutive writes of 8 entries each.
    fn write(pace: &mut ReplayRate, now: &mut Instant, writes: usize, millis: u64) {
        for _ in 0..writes {
            *now += Duration::from_millis(millis);
            pace.note(*now, 8, Duration::from_millis(millis));
        }
    }

    #[test]
    fn estimate_caps_a_pause_but_tracks_a_slower_standby() {
        let mut pace = ReplayRate::default();
        let mut now = Instant::now();
        write(&mut pace, &mut now, 1, 60_000);
        assert_eq!(pace.time_for(now, 10_000), None);
        for (millis, writes, seconds) in [(4, 34, 6), (40, 52, 50)] {
            write(&mut pace, &mut now, writes, millis);
            let expected = Duration::from_secs(seconds);
            assert_eq!(pace.time_for(now, 10_000), Some(expected));
        }
    }

    #[test]
    fn few_slow_writes_give_an_estimate_that_expires() {
        let mut pace = ReplayRate::default();
        let mut now = Instant::now();
        write(&mut pace, &mut now, 3, 80);
        assert_eq!(pace.time_for(now, 100), Some(Duration::from_secs(1)));
        now += 2 * VALID_FOR;
        assert_eq!(pace.time_for(now, 100), None);
        write(&mut pace, &mut now, SAMPLES_ENOUGH, 1);
        assert_eq!(pace.time_for(now, 8_000), Some(Duration::from_secs(1)));
    }
}
