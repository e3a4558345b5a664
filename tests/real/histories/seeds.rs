//! Chooses the seeds and the duration of a random run: a few seeds in `cargo test`, and a number of
//! minutes in `make soak`.

use std::time::{Duration, Instant};

/// An iterator over the seeds of a run.
pub(crate) struct Budget {
    next: u64,
    left: Option<u64>,
    until: Option<Instant>,
}

/// The number of runs that share the minutes: three kinds for each of four versions, three unknown
/// patch versions, and the upgrades.
const SHARES: u32 = 16;

impl Budget {
    /// Yields `short` seeds starting at 1. `ETCD_SYNCER_TEST_SEED` selects a seed instead, and
    /// `ETCD_SYNCER_TEST_MINUTES` yields seeds from a random start until the time is up.
    pub(crate) fn new(short: u64) -> Self {
        if let Some(seed) = setting("SEED") {
            return Self { next: seed, left: Some(setting("COUNT").unwrap_or(1)), until: None };
        }
        if let Some(minutes) = setting("MINUTES") {
            let share = Duration::from_secs(minutes * 60) / SHARES;
            return Self {
                next: fastrand::u64(1000..1_000_000_000),
                left: None,
                until: Some(Instant::now() + share),
            };
        }
        Self { next: 1, left: Some(short), until: None }
    }
}

impl Iterator for Budget {
    type Item = u64;

    fn next(&mut self) -> Option<u64> {
        if self.until.is_some_and(|until| until < Instant::now()) {
            return None;
        }
        if let Some(left) = &mut self.left {
            *left = left.checked_sub(1)?;
        }
        self.next += 1;
        Some(self.next - 1)
    }
}

/// Reads a number from the environment variable `ETCD_SYNCER_TEST_` followed by `name`.
pub(crate) fn setting(name: &str) -> Option<u64> {
    let value = std::env::var(format!("ETCD_SYNCER_TEST_{name}")).ok()?;
    value.parse().ok()
}
