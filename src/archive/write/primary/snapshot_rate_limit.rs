//! Limits how often the primary is asked for a snapshot. Pure.

use std::time::Duration;

use tokio::time::Instant;

/// Whatever keeps failing, the primary spends at most a tenth of its time on snapshots.
const PAUSE_FACTOR: u32 = 9;
/// While each base is soon followed by another gap, as during some alarms, the pause between bases
/// doubles up to this limit. They would otherwise fill the store.
const GAP_PAUSE_MAX: Duration = Duration::from_secs(900);
const GAP_PAUSE_MIN: Duration = Duration::from_secs(1);
const GAP_NOTICED_WITHIN: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(crate) struct SnapshotRateLimit {
    /// The earliest time for the next snapshot.
    pub(crate) next: Instant,
    /// The earliest time to look again for a member that can settle a dispute.
    pub(crate) next_member_search: Instant,
    gap_pause: Duration,
}

impl SnapshotRateLimit {
    pub(crate) fn new(now: Instant) -> Self {
        Self { next: now, next_member_search: now, gap_pause: Duration::ZERO }
    }

    pub(crate) fn record_snapshot(&mut self, started: Instant, ended: Instant) {
        if started > self.next + self.gap_pause + GAP_NOTICED_WITHIN {
            self.gap_pause = Duration::ZERO;
        }
        self.next = ended + (ended - started) * PAUSE_FACTOR;
    }

    pub(crate) fn record_gap_closed(&mut self, now: Instant) {
        self.gap_pause = (self.gap_pause * 2).clamp(GAP_PAUSE_MIN, GAP_PAUSE_MAX);
        self.next = self.next.max(now + self.gap_pause);
    }
}
