//! The margins by which a promotion raises the standby's revision and raft index.

use etcd_syncer_command::probes::login_tokens::UNSEEN_ENTRIES;

/// Covers a burst of writes just before the primary is lost.
const UNSEEN_REVISIONS: u32 = 100_000;
const IDLE_RATE: u32 = 100;
/// More than any standby pads within the time limit of a margin.
const UNSEEN_MAX: u32 = 2_000_000;

/// A smaller margin for tests. A release build ignores the variable.
pub(crate) fn test_margin() -> Option<u32> {
    let variable = std::env::var("ETCD_SYNCER_TEST_MARGIN").ok();
    variable.filter(|_| cfg!(debug_assertions))?.parse().ok()
}

/// How far a promotion raises the standby beyond the primary's last known position. Each unit costs
/// one transaction, so tests use smaller margins.
#[derive(Clone, Copy, Debug)]
pub struct Margins {
    /// Entries that the primary may have beyond the last known index, or may add before the freeze.
    pub entries: u32,
    /// Revisions that clients of a lost primary may have seen beyond the last known revision. More
    /// are added for the time without contact.
    pub unseen_revisions: u32,
    /// The revisions per second of that time that even an idle primary is assumed to create.
    pub idle_rate: u32,
    /// The limit of that sum, and the margin if the time is unknown.
    pub unseen_max: u32,
    /// Revisions that clients may write between the preparation of a switchover and its freeze.
    pub later_revisions: u32,
}

impl Default for Margins {
    fn default() -> Self {
        let margin = test_margin();
        Self {
            entries: margin.unwrap_or(UNSEEN_ENTRIES),
            unseen_revisions: margin.unwrap_or(UNSEEN_REVISIONS),
            idle_rate: margin.map_or(IDLE_RATE, |margin| (margin / 50).max(1)),
            unseen_max: margin.map_or(UNSEEN_MAX, |margin| margin.saturating_mul(50)),
            later_revisions: 20_000,
        }
    }
}
