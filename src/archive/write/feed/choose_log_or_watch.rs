//! Decides which feed an instance archives. Pure.
//!
//! Each change of feed costs a base. A watch therefore starts only once the log has stopped for
//! some seconds, and ends only once the log has been steady for minutes.

use std::time::Duration;

use tokio::time::Instant;

use crate::object::Feed;

/// How long an arriving log waits for an interrupted watch to open again.
const RESUMED_WITHIN: Duration = Duration::from_secs(15);
const STEADY_AFTER_MIN: Duration = Duration::from_secs(180);
const STEADY_AFTER_MAX: Duration = Duration::from_secs(3600);
/// If the log stops again within this time, it must be steady for twice as long.
const RELAPSE_WITHIN: Duration = Duration::from_secs(900);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Choice {
    Own(Feed),
    OtherInstance,
    Nothing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Health {
    Absent,
    /// It has stopped, or cannot be evaluated.
    Failing,
    Arriving,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Situation {
    pub(super) log: Health,
    pub(super) watch: Health,
    /// The previous process left a watch of the log's cluster, from which the log has not taken
    /// over. Only that watch may lead from a base to the writes since.
    pub(super) is_watch_interrupted: bool,
    /// The feed that another instance is seen to record.
    pub(super) other: Option<Feed>,
    /// The primary responds, and has had the time to send its log.
    pub(super) can_watch: bool,
    /// No other instance has stored what it should have stored by now.
    pub(super) is_neglected: bool,
}

#[derive(Debug)]
pub(super) struct FeedPolicy {
    /// True if this instance has recorded last, so that the others wait for it.
    is_recorder: bool,
    last: Choice,
    steady_since: Option<Instant>,
    steady_after: Duration,
    returned_at: Option<Instant>,
}

impl FeedPolicy {
    pub(super) fn new(is_recorder: bool) -> Self {
        Self {
            is_recorder,
            last: Choice::Nothing,
            steady_since: None,
            steady_after: STEADY_AFTER_MIN,
            returned_at: None,
        }
    }

    pub(super) fn choose(&mut self, situation: Situation, now: Instant) -> Choice {
        let is_arriving = situation.log == Health::Arriving;
        self.steady_since = is_arriving.then(|| self.steady_since.unwrap_or(now));
        let steady_for = self.steady_since.map(|since| now - since);
        let choice = self.choice_in(situation, steady_for);
        match (self.last, choice) {
            (Choice::Own(Feed::Events), Choice::Own(Feed::Log)) => self.returned_at = Some(now),
            (Choice::Own(Feed::Log) | Choice::Nothing, Choice::Own(Feed::Events)) => {
                let is_relapse =
                    self.returned_at.take().is_some_and(|at| now - at < RELAPSE_WITHIN);
                self.steady_after = if is_relapse {
                    STEADY_AFTER_MAX.min(self.steady_after * 2)
                } else {
                    STEADY_AFTER_MIN
                };
            }
            _ => {}
        }
        if choice != Choice::Nothing {
            self.is_recorder = choice != Choice::OtherInstance;
        }
        self.last = choice;
        choice
    }

    fn choice_in(&self, situation: Situation, steady_for: Option<Duration>) -> Choice {
        let Situation { log, watch, other, .. } = situation;
        let is_own_turn = self.is_recorder || situation.is_neglected;
        let is_resuming = situation.is_watch_interrupted
            && other.is_none()
            && steady_for.is_some_and(|time| time < RESUMED_WITHIN);
        if steady_for.is_some_and(|time| time >= self.steady_after) {
            Choice::Own(Feed::Log)
        } else if watch == Health::Arriving || is_resuming {
            Choice::Own(Feed::Events)
        } else if log == Health::Arriving && other != Some(Feed::Events) {
            Choice::Own(Feed::Log)
        } else if other.is_some() {
            Choice::OtherInstance
        } else if watch == Health::Failing || situation.can_watch && is_own_turn {
            Choice::Own(Feed::Events)
        } else if log == Health::Failing && self.is_recorder {
            Choice::Own(Feed::Log)
        } else {
            Choice::Nothing
        }
    }
}

#[cfg(test)]
mod tests {
    use itertools::{Itertools as _, iproduct};

    use super::*;

    const HEALTHS: [Health; 3] = [Health::Absent, Health::Failing, Health::Arriving];
    const LOG: Choice = Choice::Own(Feed::Log);
    const WATCH: Choice = Choice::Own(Feed::Events);

    fn situations() -> impl Iterator<Item = Situation> {
        let others = [None, Some(Feed::Log), Some(Feed::Events)];
        iproduct!(HEALTHS, HEALTHS, others, [false, true], [false, true]).map(
            |(log, watch, other, can_watch, is_neglected)| Situation {
                log,
                watch,
                is_watch_interrupted: false,
                other,
                can_watch,
                is_neglected,
            },
        )
    }

    #[test]
    fn a_watch_starts_exactly_if_nothing_else_records_and_it_is_this_instances_turn() {
        for (situation, is_recorder) in iproduct!(situations(), [false, true]) {
            if situation.watch == Health::Absent {
                let choice = FeedPolicy::new(is_recorder).choose(situation, Instant::now());
                let is_unrecorded = situation.log != Health::Arriving && situation.other.is_none();
                let is_turn = situation.can_watch && (is_recorder || situation.is_neglected);
                assert_eq!(choice == WATCH, is_unrecorded && is_turn, "{situation:?}");
            }
        }
    }

    #[test]
    fn the_log_takes_over_if_an_interrupted_watch_does_not_open() {
        let situation = Situation {
            log: Health::Arriving,
            watch: Health::Failing,
            is_watch_interrupted: true,
            other: None,
            can_watch: false,
            is_neglected: false,
        };
        let start = Instant::now();
        let mut policy = FeedPolicy::new(true);
        assert_eq!(policy.choose(situation, start), WATCH);
        assert_eq!(policy.choose(situation, start + RESUMED_WITHIN), LOG);
    }

    /// The changes of feed in two hours, if the log stops for 20 s once in each period.
    fn changes_with_outages_every(seconds: u64) -> usize {
        let start = Instant::now();
        let mut policy = FeedPolicy::new(true);
        let mut choice = LOG;
        let choices = (20..7200).map(|second| {
            let situation = Situation {
                log: if second % seconds < 20 { Health::Failing } else { Health::Arriving },
                watch: if choice == WATCH { Health::Arriving } else { Health::Absent },
                is_watch_interrupted: false,
                other: None,
                can_watch: true,
                is_neglected: false,
            };
            choice = policy.choose(situation, start + Duration::from_secs(second));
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
