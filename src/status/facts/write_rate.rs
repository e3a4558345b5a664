//! Estimates the primary's write rate and average entry size, for the headroom and the potential
//! loss on the status page. Times are arguments. Pure.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// The samples of the last minute.
#[derive(Debug, Default)]
pub(crate) struct WriteRate {
    samples: VecDeque<Sample>,
    /// The average size of the most recently received entries.
    pub(crate) entry_bytes: Option<u64>,
    /// How many entries the primary's members retain after compacting their logs, once known.
    pub(crate) retained_entries: Option<u64>,
}

/// The primary's and the learner's progress at one moment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sample {
    pub(crate) at: Instant,
    /// The primary's commit index.
    pub(crate) committed: u64,
    /// The last index received. `received_bytes` is the total size of the entries so far.
    pub(crate) received: u64,
    pub(crate) received_bytes: u64,
}

const WINDOW: Duration = Duration::from_secs(60);
/// The samples must span this long before a rate is reported.
const SPAN_MIN: Duration = Duration::from_secs(2);

impl WriteRate {
    /// Adds a sample, about once a second. Samples without a commit index are ignored.
    pub(crate) fn note(&mut self, sample: Sample) {
        let is_before = |last: &Sample| {
            sample.committed < last.committed
                || sample.received < last.received
                || sample.received_bytes < last.received_bytes
        };
        if self.samples.back().is_some_and(is_before) {
            // A counter went backwards: the stream, the peer or the primary's history has changed.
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
            let average = bytes.checked_div(sample.received - first.received);
            self.entry_bytes = average.or(self.entry_bytes);
        }
    }

    /// The primary's commit rate over the last minute.
    pub(crate) fn entries_per_second(&self) -> Option<f64> {
        let first = self.samples.front()?;
        let last = self.samples.back()?;
        let span = last.at.saturating_duration_since(first.at);
        let entries = u32::try_from(last.committed - first.committed).unwrap_or(u32::MAX);
        (span >= SPAN_MIN).then(|| f64::from(entries) / span.as_secs_f64())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_cover_the_last_minute() {
        let start = Instant::now();
        let mut rate = WriteRate::default();
        let mut note = |second, committed, received| {
            rate.note(Sample {
                at: start + Duration::from_secs(second),
                committed,
                received,
                received_bytes: received * 100,
            });
            (rate.entries_per_second(), rate.entry_bytes)
        };
        assert_eq!(note(0, 0, 0), (None, None), "not joined");
        assert_eq!(note(1, 1000, 500), (None, None));
        assert_eq!(note(11, 1100, 600), (Some(10.0), Some(100)));
        assert_eq!(note(61, 1100, 600), (Some(100.0 / 60.0), Some(100)));
        assert_eq!(note(90, 1100, 600), (Some(0.0), Some(100)), "remembered");
        assert_eq!(note(95, 7, 7), (None, Some(100)), "restored from a backup");
    }
}
