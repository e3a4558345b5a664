//! Decides whether an aligned standby gets its backlog one revision at a time, or merged. IO.
//!
//! Merging is many times as fast, and gives the standby another history. So it is done only if the
//! exact way would take longer than `--exact-replay-max`, or an operator's command waits for it.

use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::pace::Pace;
use super::standby::{Failure, Leases, Standby};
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
pub(super) const LOOK_EVERY: Duration = Duration::from_millis(200);
/// How long a signal may hold up the stream.
const SIGNAL_PATIENCE: Duration = Duration::from_secs(1);
/// Merges with fewer exact revisions between them are one in the log.
const EXACT_AGAIN: i64 = 100;

#[derive(Debug, Default)]
pub(super) struct Backlog {
    pace: Pace,
    estimated: Option<Instant>,
    /// When a command's signal was last looked for, and whether it was there.
    hurried: Option<(Instant, bool)>,
    /// When it was last answered.
    answered: Option<Instant>,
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
}

fn is_recent(time: Instant) -> bool {
    time.elapsed() < LOOK_EVERY
}

impl<S: Standby + Leases> Replica<S> {
    /// Whether a backlog of so many entries or revisions is to be merged.
    pub(super) async fn must_merge(&mut self, waiting: usize) -> bool {
        let limit = self.options.exact_replay_max;
        if waiting <= FEW || limit.is_zero() {
            self.backlog.merges = false;
            return waiting > FEW;
        }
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

    async fn is_hurried(&mut self) -> bool {
        if let Some((_, known)) = self.backlog.hurried.filter(|(at, _)| is_recent(*at)) {
            return known;
        }
        let looking = Signal::Hurry.is_raised(self.writer.standby(), &self.options.stream);
        let is_raised = briefly(looking).await.unwrap_or(false);
        self.backlog.hurried = Some((Instant::now(), is_raised));
        is_raised
    }

    /// Tells a promotion, if there is one, to wait for the snapshot that is being installed.
    pub(super) async fn keep_promotion_waiting(&mut self) {
        if !self.backlog.answered.is_some_and(is_recent) && self.is_hurried().await {
            briefly(Signal::Installing.raise(self.writer.standby(), &self.options.stream)).await;
            self.backlog.answered = Some(Instant::now());
        }
    }

    /// The snapshot is installed.
    pub(super) async fn let_promotion_go_on(&mut self) {
        self.backlog.merges = false;
        if self.backlog.answered.take().is_some() {
            briefly(Signal::Installing.lower(self.writer.standby(), &self.options.stream)).await;
        }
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

/// One attempt at a signal. If the standby is in trouble, the next write reports that.
async fn briefly<T>(call: impl Future<Output = Result<T, Failure>>) -> Option<T> {
    let answer = timeout(SIGNAL_PATIENCE, Box::pin(call)).await;
    let answer = answer.unwrap_or_else(|late| Err(Failure::Unknown(late.to_string())));
    answer
        .inspect_err(|failure| tracing::debug!(%failure, "a signal failed"))
        .ok()
}
