//! How fast the primary writes. Pure; times are arguments.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Remembers the last minute.
#[derive(Debug, Default)]
pub(super) struct Pace {
    samples: VecDeque<Sample>,
    /// By the latest entries that were received.
    entry_bytes: Option<u64>,
    /// The entries that its members keep, once they have said so.
    pub(super) log_kept: Option<u64>,
}

/// How far everything was at one moment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    pub(super) at: Instant,
    /// The primary's commit index.
    pub(super) committed: u64,
    /// The last index received, and the bytes that entries took so far.
    pub(super) received: u64,
    pub(super) received_bytes: u64,
}

const WINDOW: Duration = Duration::from_secs(60);
/// A rate is known after that.
const SPAN_MIN: Duration = Duration::from_secs(2);

impl Pace {
    /// Takes one sample a second or so; those in which nothing is known yet say nothing.
    pub(super) fn note(&mut self, sample: Sample) {
        let is_before = |last: &Sample| {
            sample.committed < last.committed
                || sample.received < last.received
                || sample.received_bytes < last.received_bytes
        };
        if self.samples.back().is_some_and(is_before) {
            // Another stream, another process at the other end, or another history.
            self.samples.clear();
        }
        if sample.committed == 0 {
            return;
        }
        self.samples.push_back(sample);
        while let Some(first) = self.samples.front()
            && sample.at.saturating_duration_since(first.at) > WINDOW
        {
            self.samples.pop_front();
        }
        if let Some(first) = self.samples.front() {
            let bytes = sample.received_bytes - first.received_bytes;
            let each = bytes.checked_div(sample.received - first.received);
            self.entry_bytes = each.or(self.entry_bytes);
        }
    }

    /// Entries that the primary commits, by the last minute.
    pub(super) fn entries_per_second(&self) -> Option<f64> {
        let (first, last) = (self.samples.front()?, self.samples.back()?);
        let span = last.at.saturating_duration_since(first.at);
        let entries = u32::try_from(last.committed - first.committed).unwrap_or(u32::MAX);
        (span >= SPAN_MIN).then(|| f64::from(entries) / span.as_secs_f64())
    }

    /// The average size of an entry.
    pub(super) fn entry_bytes(&self) -> Option<u64> {
        self.entry_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_those_of_the_last_minute() {
        let start = Instant::now();
        let mut pace = Pace::default();
        let mut note = |second, committed, received| {
            pace.note(Sample {
                at: start + Duration::from_secs(second),
                committed,
                received,
                received_bytes: received * 100,
            });
            (pace.entries_per_second(), pace.entry_bytes())
        };
        assert_eq!(note(0, 0, 0), (None, None), "not joined");
        assert_eq!(note(1, 1000, 500), (None, None));
        assert_eq!(note(11, 1100, 600), (Some(10.0), Some(100)));
        assert_eq!(note(61, 1100, 600), (Some(100.0 / 60.0), Some(100)));
        assert_eq!(note(90, 1100, 600), (Some(0.0), Some(100)), "remembered");
        assert_eq!(note(95, 7, 7), (None, Some(100)), "restored from a backup");
    }
}
