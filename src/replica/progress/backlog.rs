//! The state of a backlog that has outlasted a write. Pure.

use std::time::Duration;

use tokio::time::Instant;

/// How long the backlog of an unaligned standby may last before intermediate states are skipped.
const EVERY_STATE_FOR: Duration = Duration::from_millis(500);
/// Longer than the automatic limit on exact replay, after which merging ends a backlog.
const REPORTED_AFTER: Duration = Duration::from_secs(3);
/// The padding that a fully merged backlog lets accumulate.
const POSTPONED_REVISIONS: i64 = 200;

/// Exists from a write that leaves received entries behind, until one that leaves none.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Backlog {
    since: Instant,
    age: Duration,
    /// A slower way must not finish such a backlog, whose entries have already waited too long.
    pub(crate) is_merged_fully: bool,
    /// Transactions that ordered writes would have grouped were sent one at a time.
    pub(crate) is_serial: bool,
}

impl Backlog {
    pub(crate) fn begin(now: Instant) -> Self {
        Self { since: now, age: Duration::ZERO, is_merged_fully: false, is_serial: false }
    }

    pub(crate) fn note_write(&mut self, now: Instant) {
        self.age = now - self.since;
    }

    pub(crate) fn is_delayed(self) -> bool {
        self.age > EVERY_STATE_FOR
    }

    /// Padding after each of a lock's candidates would triple its round trips.
    pub(crate) fn postpones_padding(self, owed: i64) -> bool {
        self.is_merged_fully && owed < POSTPONED_REVISIONS
    }

    pub(crate) fn needs_ordered_writes(self) -> bool {
        self.is_serial && self.age > REPORTED_AFTER
    }
}
