//! The progress of a snapshot installation, for the status page. Pure; the time is an argument.

use std::time::Duration;

use etcd_syncer_base::etcd::ids::RaftIndex;
use tokio::time::Instant;

use super::diff::InstallCounts;

#[derive(Clone, Debug, PartialEq)]
pub struct InstallProgress {
    pub index: RaftIndex,
    /// The size of the snapshot's database file.
    pub bytes: u64,
    pub stage: Stage,
    pub began: Instant,
    /// When the database had been read.
    pub read: Option<Instant>,
    /// When the standby reached the snapshot's index.
    pub finished: Option<Instant>,
    /// Live keys in the snapshot; 0 until it has been read.
    pub keys: usize,
    /// The revisions that the standby has yet to get one by one, and their estimated time.
    pub revisions_left: usize,
    pub revisions_time: Option<Duration>,
    pub tally: InstallCounts,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    Reading,
    /// The snapshot's history is being written one revision at a time, so the standby stays
    /// consistent.
    Replaying,
    /// The standby gets each revision, but is not consistent until it has them all.
    Reconstructing,
    Writing,
    /// The standby is at the snapshot's index.
    Done,
}

impl Stage {
    pub fn name(self) -> &'static str {
        match self {
            Self::Reading => "reading the snapshot",
            Self::Replaying => "replaying its history; the standby can be promoted",
            Self::Reconstructing => "copying the keys with their revisions",
            Self::Writing => "writing the differences",
            Self::Done => "done",
        }
    }
}

impl InstallProgress {
    /// The estimated time remaining, or `None` until a rate is known.
    pub fn left(&self, now: Instant) -> Option<Duration> {
        if matches!(self.stage, Stage::Replaying | Stage::Reconstructing) {
            return self.revisions_time;
        }
        let since = self.read.filter(|_| self.stage == Stage::Writing)?;
        let done = self.tally.compared;
        let rest = self.keys.checked_sub(done)?;
        if done == 0 {
            return None;
        }
        let seconds_per_key = now.saturating_duration_since(since).as_secs_f64() / done as f64;
        Duration::try_from_secs_f64(seconds_per_key * rest as f64).ok()
    }
}
