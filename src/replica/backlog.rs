//! Decides whether an aligned standby gets its backlog one revision at a time, or merged. IO.
//!
//! Merging is many times as fast, and gives the standby another history. So it is done only if the
//! exact way would take longer than `--exact-replay-max`, or an operator's command waits for it.

use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::pace::Pace;
use super::standby::{Leases, Standby};
use super::{Replica, Signal};
use crate::ledger::checkpoint::Checkpoint;

/// The default of `--exact-replay-max`. A backlog is only in this process, and lost if it ends
/// together with the primary.
pub const EXACT_REPLAY_MAX: Duration = Duration::from_secs(30);
/// The limit while a command waits.
pub const HURRIED_REPLAY_MAX: Duration = Duration::from_secs(1);
/// So few entries are never merged.
const FEW: usize = 500;
/// Between two estimates, and two looks for a command's signal.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// How long a signal may hold up the stream.
const SIGNAL_PATIENCE: Duration = Duration::from_secs(1);
/// Merges with fewer exact revisions between them are one in the log.
const EXACT_AGAIN: i64 = 100;

#[derive(Debug, Default)]
pub(super) struct Backlog {
    pace: Pace,
    estimated: Option<Instant>,
    /// Until few entries wait again.
    merges: bool,
    /// The log has the beginning of a merge, and not its end.
    is_reported: bool,
}

impl Backlog {
    /// Entries were written one revision at a time, while so many more were waiting.
    pub(super) fn note(&mut self, entries: usize, took: Duration, waiting: usize) {
        if waiting > FEW {
            self.pace.note(entries, took);
        }
    }

    /// The next backlog is judged afresh.
    pub(super) fn end(&mut self) {
        (self.merges, self.pace) = (false, Pace::default());
    }
}

impl<S: Standby + Leases> Replica<S> {
    /// Whether a backlog of so many entries or revisions is to be merged.
    pub(super) async fn must_merge(&mut self, waiting: usize) -> bool {
        let limit = self.options.exact_replay_max;
        if waiting <= FEW || limit.is_zero() {
            self.backlog.end();
            return waiting > FEW;
        }
        let is_recent = |time: Instant| time.elapsed() < LOOK_EVERY;
        if self.backlog.merges || self.backlog.estimated.is_some_and(is_recent) {
            return self.backlog.merges;
        }
        self.backlog.estimated = Some(Instant::now());
        let reason = match self.backlog.pace.time_for(waiting) {
            Some(time) if time > limit => "would take longer than --exact-replay-max",
            Some(time) if time > HURRIED_REPLAY_MAX && self.is_hurried().await => {
                "would keep a promotion waiting"
            }
            Some(_) | None => return false,
        };
        tracing::warn!(
            waiting,
            "merging the backlog: one revision at a time {reason}"
        );
        self.backlog.merges = true;
        true
    }

    /// One look for a command's signal. If the standby is in trouble, the next write reports that.
    async fn is_hurried(&mut self) -> bool {
        let looking = Signal::Hurry.is_raised(self.writer.standby(), &self.options.stream);
        matches!(
            timeout(SIGNAL_PATIENCE, Box::pin(looking)).await,
            Ok(Ok(true))
        )
    }
}

impl<S> Replica<S> {
    /// Tells the log where a merge begins, and where it has ended.
    pub(super) fn report_merged(&mut self, before: &Checkpoint) {
        let Some(merged) = self.checkpoint.merged else {
            return;
        };
        if !self.backlog.is_reported && before.merged != Some(merged) {
            self.backlog.is_reported = true;
            tracing::info!(
                after = %before.revision,
                "revisions are merged: a promotion compacts the standby past them"
            );
        } else if self.backlog.is_reported && self.at >= merged.last.0 + EXACT_AGAIN {
            self.backlog.is_reported = false;
            tracing::info!(after = %merged.last, "revisions are exact again");
        }
    }
}
