//! Decides whether an instance archives the raft log, a watch, or nothing. Pure.
//!
//! Each change of feed costs a base. A watch therefore starts only once the log has stopped for
//! some seconds, and ends only once the log has been steady for minutes.

use std::time::Duration;

use tokio::time::Instant;

use crate::object::Feed;

/// An arriving log waits this long for an interrupted watch to open again.
const RESUMED_WITHIN: Duration = Duration::from_secs(15);
/// The log replaces a watch once it has arrived without interruption for this long.
const STEADY_AFTER_MIN: Duration = Duration::from_secs(180);
const STEADY_AFTER_MAX: Duration = Duration::from_secs(3600);
/// If the log stops again within this time of its return, it must be steady for twice as long.
const FLAPPING_WITHIN: Duration = Duration::from_secs(900);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FeedChoice {
    /// This instance records the feed.
    Own(Feed),
    /// Another instance records.
    OtherInstance,
    /// No instance is known to record, and this instance cannot start yet.
    Nothing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FeedHealth {
    Absent,
    /// The feed has stopped, or its entries cannot be evaluated.
    Failing,
    Arriving,
}

/// The observations on which the choice depends.
#[derive(Clone, Copy, Debug)]
pub(super) struct FeedInputs {
    pub(super) log: FeedHealth,
    pub(super) watch: FeedHealth,
    /// The previous process has left a watch of the log's cluster, and the log has not taken over
    /// from that watch. The watch may be the only way from a base to the latest writes.
    pub(super) is_watch_interrupted: bool,
    /// The feed that another instance is seen to record.
    pub(super) other: Option<Feed>,
    /// The primary responds, and has had the time to send its log.
    pub(super) can_watch: bool,
    /// No other instance has stored the segment that is due by now.
    pub(super) is_recorder_missing: bool,
}

/// The history of earlier choices, which keeps the feed from changing too often.
#[derive(Debug)]
pub(super) struct FeedPolicy {
    /// True if this instance was the last to record, so that the other instances wait for it.
    is_recorder: bool,
    pub(super) last: FeedChoice,
    /// The time since which the log has arrived without interruption.
    steady_since: Option<Instant>,
    /// The time for which the log must be steady before it replaces a watch.
    steady_after: Duration,
    /// The time at which the log last replaced a watch.
    returned_at: Option<Instant>,
}

impl FeedPolicy {
    pub(super) fn new(is_recorder: bool) -> Self {
        Self {
            is_recorder,
            last: FeedChoice::Nothing,
            steady_since: None,
            steady_after: STEADY_AFTER_MIN,
            returned_at: None,
        }
    }

    /// Returns the feed to record now, and remembers the choice.
    pub(super) fn choose(&mut self, inputs: FeedInputs, now: Instant) -> FeedChoice {
        let is_arriving = inputs.log == FeedHealth::Arriving;
        self.steady_since = is_arriving.then(|| self.steady_since.unwrap_or(now));
        let steady_for = self.steady_since.map(|since| now - since);
        let choice = self.choice_in(inputs, steady_for);
        match (self.last, choice) {
            (FeedChoice::Own(Feed::Events), FeedChoice::Own(Feed::Log)) => {
                self.returned_at = Some(now)
            }
            (FeedChoice::Own(Feed::Log) | FeedChoice::Nothing, FeedChoice::Own(Feed::Events)) => {
                let is_flapping =
                    self.returned_at.take().is_some_and(|at| now - at < FLAPPING_WITHIN);
                self.steady_after = if is_flapping {
                    STEADY_AFTER_MAX.min(self.steady_after * 2)
                } else {
                    STEADY_AFTER_MIN
                };
            }
            _ => {}
        }
        if choice != FeedChoice::Nothing {
            self.is_recorder = choice != FeedChoice::OtherInstance;
        }
        self.last = choice;
        choice
    }

    fn choice_in(&self, inputs: FeedInputs, steady_for: Option<Duration>) -> FeedChoice {
        let FeedInputs { log, watch, other, .. } = inputs;
        let is_own_turn = self.is_recorder || inputs.is_recorder_missing;
        let is_resuming = inputs.is_watch_interrupted
            && other.is_none()
            && steady_for.is_some_and(|time| time < RESUMED_WITHIN);
        if steady_for.is_some_and(|time| time >= self.steady_after) {
            FeedChoice::Own(Feed::Log)
        } else if watch == FeedHealth::Arriving || is_resuming {
            FeedChoice::Own(Feed::Events)
        } else if log == FeedHealth::Arriving && other != Some(Feed::Events) {
            FeedChoice::Own(Feed::Log)
        } else if other.is_some() {
            FeedChoice::OtherInstance
        } else if watch == FeedHealth::Failing || inputs.can_watch && is_own_turn {
            FeedChoice::Own(Feed::Events)
        } else if log == FeedHealth::Failing && self.is_recorder {
            FeedChoice::Own(Feed::Log)
        } else {
            FeedChoice::Nothing
        }
    }
}

#[cfg(test)]
mod tests {
    use itertools::{Itertools as _, iproduct};

    use super::*;

    const HEALTHS: [FeedHealth; 3] =
        [FeedHealth::Absent, FeedHealth::Failing, FeedHealth::Arriving];
    const LOG: FeedChoice = FeedChoice::Own(Feed::Log);
    const WATCH: FeedChoice = FeedChoice::Own(Feed::Events);

    fn all_inputs() -> impl Iterator<Item = FeedInputs> {
        let others = [None, Some(Feed::Log), Some(Feed::Events)];
        iproduct!(HEALTHS, HEALTHS, others, [false, true], [false, true]).map(
            |(log, watch, other, can_watch, is_recorder_missing)| FeedInputs {
                log,
                watch,
                is_watch_interrupted: false,
                other,
                can_watch,
                is_recorder_missing,
            },
        )
    }

    #[test]
    fn a_watch_starts_exactly_if_nothing_else_records_and_it_is_this_instances_turn() {
        for (inputs, is_recorder) in iproduct!(all_inputs(), [false, true]) {
            if inputs.watch == FeedHealth::Absent {
                let choice = FeedPolicy::new(is_recorder).choose(inputs, Instant::now());
                let is_unrecorded = inputs.log != FeedHealth::Arriving && inputs.other.is_none();
                let is_turn = inputs.can_watch && (is_recorder || inputs.is_recorder_missing);
                assert_eq!(choice == WATCH, is_unrecorded && is_turn, "{inputs:?}");
            }
        }
    }

    #[test]
    fn the_log_takes_over_if_an_interrupted_watch_does_not_open() {
        let inputs = FeedInputs {
            log: FeedHealth::Arriving,
            watch: FeedHealth::Failing,
            is_watch_interrupted: true,
            other: None,
            can_watch: false,
            is_recorder_missing: false,
        };
        let start = Instant::now();
        let mut policy = FeedPolicy::new(true);
        assert_eq!(policy.choose(inputs, start), WATCH);
        assert_eq!(policy.choose(inputs, start + RESUMED_WITHIN), LOG);
    }

    /// Counts the changes of feed in two hours, if the log stops for 20 s once in each period.
    fn changes_with_outages_every(seconds: u64) -> usize {
        let start = Instant::now();
        let mut policy = FeedPolicy::new(true);
        let mut choice = LOG;
        let choices = (20..7200).map(|second| {
            let inputs = FeedInputs {
                log: if second % seconds < 20 { FeedHealth::Failing } else { FeedHealth::Arriving },
                watch: if choice == WATCH { FeedHealth::Arriving } else { FeedHealth::Absent },
                is_watch_interrupted: false,
                other: None,
                can_watch: true,
                is_recorder_missing: false,
            };
            choice = policy.choose(inputs, start + Duration::from_secs(second));
            choice
        });
        choices.dedup().count() - 1
    }

    #[test]
    fn a_log_that_keeps_stopping_causes_few_changes() {
        assert_eq!(changes_with_outages_every(60), 1);
        assert_eq!(changes_with_outages_every(300), 3);
        assert_eq!(changes_with_outages_every(3600), 2);
    }
}
