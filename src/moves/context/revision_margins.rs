//! The margins by which a promotion raises the standby's revision and raft index.

/// How far a promotion raises the standby beyond the primary's last known position. Each unit costs
/// one transaction, so tests use smaller margins.
#[derive(Clone, Copy, Debug)]
pub struct Margins {
    /// Entries that the primary may have beyond the last known index, or may add before the freeze.
    pub entries: u32,
    /// Revisions that clients of a lost primary may have seen beyond the last known revision.
    pub unseen_revisions: u32,
    /// Revisions that clients may write between the preparation of a switchover and its freeze.
    pub later_revisions: u32,
}

impl Default for Margins {
    /// A release build ignores the variable.
    fn default() -> Self {
        let variable = std::env::var("ETCD_SYNCER_TEST_MARGIN").ok();
        let replacement = variable.filter(|_| cfg!(debug_assertions));
        let margin = replacement.and_then(|text| text.parse().ok());
        Self {
            entries: margin.unwrap_or(5_000),
            unseen_revisions: margin.unwrap_or(5_000),
            later_revisions: 20_000,
        }
    }
}
