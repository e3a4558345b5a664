//! How long a backlog would take, one revision at a time. Pure.

use std::collections::VecDeque;
use std::time::Duration;

/// Writes that are timed before there is an estimate, and the latest ones that count.
const SAMPLES_MIN: usize = 32;
const SAMPLES_MAX: usize = 1024;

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

    /// By the median: a standby that was away for a minute is no slower for that.
    pub(super) fn time_for(&self, entries: usize) -> Option<Duration> {
        if self.0.len() < SAMPLES_MIN {
            return None;
        }
        let mut times = Vec::from(self.0.clone());
        let (_, median, _) = times.select_nth_unstable(self.0.len() / 2);
        Some(median.saturating_mul(clamped(entries)))
    }
}

fn clamped(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_does_not_count_and_a_slower_standby_does() {
        let mut pace = Pace::default();
        pace.note(1, Duration::from_secs(60));
        assert_eq!(pace.time_for(10_000), None);
        for (millis, writes, seconds) in [(4, SAMPLES_MIN, 5), (40, SAMPLES_MAX, 50)] {
            (0..writes).for_each(|_| pace.note(8, Duration::from_millis(millis)));
            assert_eq!(pace.time_for(10_000), Some(Duration::from_secs(seconds)));
        }
    }
}
