//! How far an installation is, for the status page. Pure; the time is an argument.

use std::time::{Duration, Instant};

use super::diff::Tally;
use crate::etcd::ids::RaftIndex;

#[derive(Clone, Debug, PartialEq)]
pub struct Progress {
    pub index: RaftIndex,
    /// Size of its database.
    pub bytes: u64,
    pub stage: Stage,
    pub began: Instant,
    /// When reading the database was done.
    pub read: Option<Instant>,
    /// When the standby was at the snapshot's index.
    pub finished: Option<Instant>,
    /// Live keys in the snapshot, once it is read.
    pub keys: usize,
    pub tally: Tally,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    Reading,
    /// Its history is written one revision at a time, so the standby is whole at every moment.
    Replaying,
    Writing,
    /// The standby is at the snapshot's index.
    Done,
}

impl Stage {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Reading => "reading the snapshot",
            Self::Replaying => "replaying its history; the standby can be promoted",
            Self::Writing => "writing what differs",
            Self::Done => "done",
        }
    }
}

impl Progress {
    /// Time left at the pace so far; None before there is one.
    #[must_use]
    pub fn left(&self, now: Instant) -> Option<Duration> {
        let since = self.read.filter(|_| self.stage == Stage::Writing)?;
        let done = self.tally.compared;
        let rest = self.keys.checked_sub(done)?;
        if done == 0 {
            return None;
        }
        let each = now.saturating_duration_since(since).as_secs_f64() / done as f64;
        Duration::try_from_secs_f64(each * rest as f64).ok()
    }
}
