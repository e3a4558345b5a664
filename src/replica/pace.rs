//! How long a backlog would take, one revision at a time. Pure.

use std::collections::VecDeque;
use std::time::Duration;

/// Writes that are timed before there is an estimate, and the latest ones that count.
const SAMPLES_MIN: usize = 32;
const SAMPLES_MAX: usize = 256;
/// No write counts as more than so many times the median.
const OUTLIER: u32 = 8;

/// The time for one entry, in each of the latest writes.
#[derive(Debug, Default)]
pub(super) struct Pace(VecDeque<Duration>);

impl Pace {
    /// So many entries were written together.
    pub(super) fn note(&mut self, entries: usize, took: Duration) {
        if self.0.len() == SAMPLES_MAX {
            self.0.pop_front();
        }
        self.0.extend(took.checked_div(clamped(entries)));
    }

    /// By the mean without outliers: a standby that was away for a minute is no slower for that.
    pub(super) fn time_for(&self, entries: usize) -> Option<Duration> {
        if self.0.len() < SAMPLES_MIN {
            return None;
        }
        let mut times = Vec::from(self.0.clone());
        let (_, median, _) = times.select_nth_unstable(self.0.len() / 2);
        let longest = median.saturating_mul(OUTLIER);
        let sum: Duration = times.iter().map(|time| longest.min(*time)).sum();
        Some((sum / clamped(times.len())).saturating_mul(clamped(entries)))
    }
}

fn clamped(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_counts_little_and_a_slower_standby_fully() {
        let mut pace = Pace::default();
        pace.note(1, Duration::from_secs(60));
        assert_eq!(pace.time_for(10_000), None);
        for (millis, writes, seconds) in [(4, 34, 6), (40, SAMPLES_MAX, 50)] {
            (0..writes).for_each(|_| pace.note(8, Duration::from_millis(millis)));
            assert_eq!(pace.time_for(10_000), Some(Duration::from_secs(seconds)));
        }
    }
}
