//! Decides whether the standby is close enough to freeze the primary, and how long a switchover
//! waits for that. Pure.

use std::time::Duration;

use etcd_syncer_replica::RAISED_MAX;

/// The maximum lag of the standby at the freeze.
const LAG_MAX: Duration = Duration::from_secs(2);
/// While the lag is above this and still falling fast, the freeze is delayed to shorten the
/// downtime.
const LAG_GOAL: Duration = Duration::from_millis(100);
/// The most padding revisions that may be left to write during the freeze: one or two seconds.
const PADDING_MAX: i64 = 5_000;
/// The looser limits for a standby that is late or stops catching up. Clients then wait about ten
/// seconds.
const LAG_HARD_MAX: Duration = Duration::from_secs(5);
const PADDING_HARD_MAX: i64 = 50_000;
/// The time allowed to reach the limits. The wait is extended by another period whenever the
/// padding has shrunk by a tenth, so the wait always ends.
const PERIOD: Duration = Duration::from_secs(60);

/// One measurement of the standby.
#[derive(Clone, Copy, Debug)]
pub(super) struct Probe {
    /// The time since the wait began.
    pub(super) elapsed: Duration,
    pub(super) lag: Duration,
    /// The padding revisions for which clients would have to wait.
    pub(super) padding: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    Ready,
    ProbeNow,
    ProbeLater,
    Refuse,
}

pub(super) struct CatchUpPolicy {
    previous_lag: Duration,
    previous_padding: i64,
    period_ends: Duration,
    /// The padding against which progress is measured: the peak of the first period, because a
    /// backlog turns into padding at first, and then the padding at the last extension.
    baseline: i64,
}

impl CatchUpPolicy {
    pub(super) fn new() -> Self {
        Self {
            previous_lag: 2 * LAG_MAX,
            previous_padding: i64::MAX,
            period_ends: PERIOD,
            baseline: 0,
        }
    }

    pub(super) fn decide(&mut self, probe: Probe) -> Decision {
        if self.is_close_enough(probe) {
            if probe.lag > LAG_GOAL && probe.lag < self.previous_lag * 9 / 10 {
                self.previous_lag = probe.lag;
                return Decision::ProbeNow;
            }
            return Decision::Ready;
        }
        if probe.padding > RAISED_MAX {
            return Decision::Refuse;
        }
        self.previous_padding = probe.padding;
        if probe.elapsed <= PERIOD {
            self.baseline = self.baseline.max(probe.padding);
        }
        if probe.elapsed > self.period_ends {
            let has_shrunk = probe.padding <= self.baseline * 9 / 10;
            if probe.padding <= PADDING_HARD_MAX || !has_shrunk {
                return Decision::Refuse;
            }
            self.baseline = probe.padding;
            self.period_ends = probe.elapsed + PERIOD;
        }
        Decision::ProbeLater
    }

    fn is_close_enough(&self, Probe { elapsed, lag, padding }: Probe) -> bool {
        // Waiting longer does not help. The standby catches up once the primary is frozen.
        let is_stalled = padding > PADDING_MAX && padding >= self.previous_padding;
        if is_stalled || elapsed > PERIOD {
            lag <= LAG_HARD_MAX && padding <= PADDING_HARD_MAX
        } else {
            lag <= LAG_MAX && padding <= PADDING_MAX
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Decision::{ProbeLater, ProbeNow, Ready, Refuse};
    use super::*;

    const SHORT_LAG: Duration = Duration::from_millis(50);

    #[derive(Debug, PartialEq, Eq)]
    struct End {
        decision: Decision,
        second: u32,
    }

    /// Probes once per second until the wait ends.
    fn wait(lag: Duration, mut padding_at: impl FnMut(i64) -> i64) -> End {
        let mut policy = CatchUpPolicy::new();
        for second in 0..3_600_u32 {
            let elapsed = Duration::from_secs(second.into());
            let decision =
                policy.decide(Probe { elapsed, lag, padding: padding_at(second.into()) });
            if matches!(decision, Ready | Refuse) {
                return End { decision, second };
            }
        }
        panic!("the wait has not ended within an hour");
    }

    #[test]
    fn a_standby_that_keeps_catching_up_gets_more_time() {
        let end = wait(SHORT_LAG, |second| 270_000 - 2_000 * second);
        assert_eq!(end, End { decision: Ready, second: 110 });
    }

    #[test]
    fn padding_that_grows_only_at_first_gets_more_time() {
        let end = wait(SHORT_LAG, |second| (60_000 * (second + 1)).min(270_000 - 2_000 * second));
        assert_eq!(end, End { decision: Ready, second: 110 });
    }

    #[test]
    fn a_standby_without_enough_progress_is_refused_after_one_period() {
        for per_second in [-1_000, 0, 100] {
            let end = wait(SHORT_LAG, |second| 100_000 - per_second * second);
            assert_eq!(end, End { decision: Refuse, second: 61 }, "{per_second}/s");
        }
        assert_eq!(wait(2 * LAG_HARD_MAX, |_| 0), End { decision: Refuse, second: 61 });
    }

    #[test]
    fn a_standby_that_stops_catching_up_is_refused_after_the_next_period() {
        let end = wait(SHORT_LAG, |second| 270_000 - 2_000 * second.min(60));
        assert_eq!(end, End { decision: Refuse, second: 122 });
    }

    #[test]
    fn fluctuating_padding_does_not_extend_the_wait_forever() {
        for seed in 0..1_000 {
            let mut random = fastrand::Rng::with_seed(seed);
            let end = wait(SHORT_LAG, |_| random.i64(PADDING_HARD_MAX + 1..=RAISED_MAX));
            assert_eq!(end.decision, Refuse, "seed {seed}");
        }
    }

    #[test]
    fn more_padding_than_a_move_writes_is_refused_at_once() {
        assert_eq!(wait(SHORT_LAG, |_| RAISED_MAX + 1), End { decision: Refuse, second: 0 });
    }

    #[test]
    fn a_stalled_standby_is_ready_within_the_looser_limits() {
        assert_eq!(wait(SHORT_LAG, |_| PADDING_MAX), End { decision: Ready, second: 0 });
        assert_eq!(wait(SHORT_LAG, |_| PADDING_HARD_MAX), End { decision: Ready, second: 1 });
    }

    #[test]
    fn the_freeze_is_delayed_while_the_lag_falls_fast() {
        let mut policy = CatchUpPolicy::new();
        let decisions = [3_000, 1_000, 500, 480].map(|millis| {
            let lag = Duration::from_millis(millis);
            policy.decide(Probe { elapsed: Duration::ZERO, lag, padding: 0 })
        });
        assert_eq!(decisions, [ProbeLater, ProbeNow, ProbeNow, Ready]);
    }
}
