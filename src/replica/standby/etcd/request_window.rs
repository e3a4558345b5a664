//! Decides how many padding requests may be in flight. Each request waits behind the others, so a
//! fixed number that keeps a fast standby busy would exceed the timeout on a slow one. Pure.

use std::time::Duration;

/// Also the initial size, which doubles with each round of fast responses.
const SIZE_MIN: usize = 16;
/// etcd rejects writes while 5,000 committed entries are unapplied.
const SIZE_MAX: usize = 768;
/// Well below the timeout, because the requests already in flight keep raising the latency.
const TARGET_LATENCY: Duration = Duration::from_secs(1);

pub(super) struct RequestWindow {
    size: usize,
}

impl RequestWindow {
    pub(super) fn new() -> Self {
        Self { size: SIZE_MIN }
    }

    pub(super) fn size(&self) -> usize {
        self.size
    }

    pub(super) fn note_response(&mut self, latency: Duration) {
        self.size = if latency < TARGET_LATENCY {
            (self.size + 1).min(SIZE_MAX)
        } else {
            (self.size - 1).max(SIZE_MIN)
        };
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// Feeds the responses of a member that applies `rate` requests per second, in order.
    fn highest_latency(window: &mut RequestWindow, rate: u32) -> Duration {
        let mut now = Duration::ZERO;
        let mut highest = Duration::ZERO;
        let mut sent_at = VecDeque::new();
        for _ in 0..10_000 {
            sent_at.resize(sent_at.len().max(window.size()), now);
            now += Duration::from_secs(1) / rate;
            let latency = now - sent_at.pop_front().unwrap();
            window.note_response(latency);
            highest = highest.max(latency);
        }
        highest
    }

    #[test]
    fn the_latency_stays_below_the_default_timeout() {
        for rate in (5..1_000).step_by(15) {
            let latency = highest_latency(&mut RequestWindow::new(), rate);
            let one_request = Duration::from_secs(1) / rate;
            let first_round = Duration::from_secs(SIZE_MIN as u64) / rate;
            let limit = TARGET_LATENCY + first_round.max(TARGET_LATENCY) + one_request;
            assert!(latency <= limit, "{latency:?} at {rate}/s");
            assert!(latency < Duration::from_secs(5), "{latency:?} at {rate}/s");
        }
    }

    #[test]
    fn a_fast_standby_gets_the_whole_window() {
        let mut window = RequestWindow::new();
        highest_latency(&mut window, 1_000);
        assert_eq!(window.size(), SIZE_MAX);
    }
}
