//! Limits how often a snapshot is requested from the primary. Pure.

use std::time::Duration;

use tokio::time::Instant;

/// The pause after a snapshot, as a multiple of its duration. The primary thus spends at most a
/// tenth of its time on snapshots, whatever keeps failing.
const PAUSE_FACTOR: u32 = 9;
/// While each base is soon followed by another gap, as during some alarms, the pause between bases
/// doubles up to this limit. The bases would otherwise fill the store.
const GAP_PAUSE_MAX: Duration = Duration::from_secs(900);
const GAP_PAUSE_MIN: Duration = Duration::from_secs(1);
/// The doubling starts over if the next snapshot is later than its pauses require by more than this
/// time.
const GAP_NOTICED_WITHIN: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(crate) struct SnapshotRateLimit {
    /// The earliest time for the next snapshot.
    pub(crate) next: Instant,
    /// The earliest time to search again for a member that can confirm a base or settle a dispute.
    pub(crate) next_member_search: Instant,
    gap_pause: Duration,
}

impl SnapshotRateLimit {
    pub(crate) fn new(now: Instant) -> Self {
        Self { next: now, next_member_search: now, gap_pause: Duration::ZERO }
    }

    /// Starts the pause after a snapshot, whether or not the snapshot has succeeded.
    pub(crate) fn record_snapshot(&mut self, started: Instant, ended: Instant) {
        if started > self.next + self.gap_pause + GAP_NOTICED_WITHIN {
            self.gap_pause = Duration::ZERO;
        }
        self.next = ended + (ended - started) * PAUSE_FACTOR;
    }

    /// Doubles the pause that follows a base which was taken because of a gap.
    pub(crate) fn double_gap_pause(&mut self, now: Instant) {
        self.gap_pause = (self.gap_pause * 2).clamp(GAP_PAUSE_MIN, GAP_PAUSE_MAX);
        self.next = self.next.max(now + self.gap_pause);
    }
}
