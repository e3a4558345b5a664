//! Guards against mass deletion: decides when the mirror may delete the keys of missing nodes. A
//! "hold" postpones deletions after more than half of the nodes vanish within a minute. The time
//! is an argument. Pure.
//!
//! The guard counts the remaining nodes, not the deleted ones: a rolling deployment replaces every
//! Dubbo provider within a minute and is harmless.

use std::collections::VecDeque;
use std::time::Duration;

use etcd_syncer_model::ledger::checkpoint::zookeeper::{Census, Hold};

const WINDOW: Duration = Duration::from_secs(60);
/// Losing at most this many nodes never delays deletions.
const SMALL_LOSS_MAX: u64 = 10;
/// Sessions expire in waves, one `tickTime` (2 s) apart. A trend is over after a longer pause.
const STABLE_AFTER: Duration = Duration::from_secs(3);
/// The waves of one outage take a third of a session timeout, which is 40 s at most by default.
const DECLINE_MAX: Duration = Duration::from_secs(15);
/// Shares of the nodes, as divisors.
const ONE_TENTH: u64 = 10;
const ONE_HALF: u64 = 2;
/// A longer gap between two counts is an outage. Providers get a grace period afterwards to
/// register again.
const OUTAGE: Duration = Duration::from_secs(10);

/// True if the count of any kind of node has dropped by more than `1 / divisor`, and by more than
/// `SMALL_LOSS_MAX`.
fn has_lost(before: Census, now: Census, divisor: u64) -> bool {
    let is_many =
        |before: u64, now: u64| before.saturating_sub(now) > SMALL_LOSS_MAX.max(before / divisor);
    is_many(before.nodes, now.nodes)
        || is_many(before.ephemeral, now.ephemeral)
        || is_many(before.providers, now.providers)
}

fn highest(left: Census, right: Census) -> Census {
    Census {
        nodes: left.nodes.max(right.nodes),
        ephemeral: left.ephemeral.max(right.ephemeral),
        providers: left.providers.max(right.providers),
    }
}

/// The lowest count of a decline, or the highest count of a recovery.
#[derive(Clone, Copy, Debug)]
struct Trend {
    began: Duration,
    nodes: u64,
    last_moved: Duration,
}

#[derive(Debug)]
struct Peak {
    second: u64,
    census: Census,
}

#[derive(Debug, Default)]
pub(super) struct DeletionGuard {
    /// The duration of a hold. Zero disables the guard.
    hold_for: Duration,
    /// The highest count of each recent second.
    peaks: VecDeque<Peak>,
    last: Census,
    counted: Duration,
    grace_until: Duration,
    trend: Option<Trend>,
    pub(super) hold: Option<Hold>,
}

impl DeletionGuard {
    pub(super) fn new(hold_for: Duration, stored: Census, hold: Option<Hold>) -> Self {
        let hold = hold.filter(|_| !hold_for.is_zero());
        Self { hold_for, last: stored, hold, ..Self::default() }
    }

    /// Ends any hold, and accepts `live` as the new baseline.
    pub(super) fn reset(&mut self, live: Census) {
        *self = Self::new(self.hold_for, live, None);
    }

    /// When the hold expires, as time since the Unix epoch.
    pub(super) fn deadline(&self) -> Option<Duration> {
        let end = Duration::from_secs(self.hold?.since).saturating_add(self.hold_for);
        Some(end.max(self.grace_until))
    }

    /// Records the current node counts, and returns true if deletions may be written.
    pub(super) fn allows(&mut self, live: Census, now: Duration) -> bool {
        if self.hold_for.is_zero() {
            self.last = live;
            return true;
        }
        if now > std::mem::replace(&mut self.counted, now) + OUTAGE {
            self.grace_until = now + self.hold_for.min(WINDOW);
        }
        if let Some(hold) = self.hold {
            // A hold ends once 90 % of the nodes are back and their count has stopped rising, or at
            // its deadline.
            let has_recovered = !has_lost(hold.before.unwrap_or_default(), live, ONE_TENTH);
            let recovery = self.update_trend(has_recovered, live.nodes, now, u64::gt);
            let is_over = recovery.is_some_and(|trend| now >= trend.last_moved + STABLE_AFTER)
                || self.deadline().is_some_and(|deadline| now >= deadline);
            if is_over {
                self.reset(live);
            }
            return is_over;
        }
        self.record_count(live, now);
        let peak = self.peak();
        if has_lost(peak, live, ONE_HALF) {
            self.trend = None;
            self.hold = Some(Hold { since: now.as_secs(), before: Some(peak) });
            return false;
        }
        // A loss of over 10 % may be the start of a mass deletion. Wait until the count stops
        // falling, or half of the keys would be deleted before the hold starts.
        let decline = self.update_trend(has_lost(peak, live, ONE_TENTH), live.nodes, now, u64::lt);
        decline.is_none_or(|decline| {
            now >= (decline.last_moved + STABLE_AFTER).min(decline.began + DECLINE_MAX)
        })
    }

    /// Records when the count last reached a new low (in a decline) or high (in a recovery). If the
    /// count was stable before that, a new trend starts. Clears the trend unless `is_trending`.
    fn update_trend(
        &mut self,
        is_trending: bool,
        nodes: u64,
        now: Duration,
        is_new_extreme: fn(&u64, &u64) -> bool,
    ) -> Option<Trend> {
        let new = |began| Trend { began, nodes, last_moved: now };
        self.trend = is_trending.then(|| match self.trend {
            Some(trend) if !is_new_extreme(&nodes, &trend.nodes) => trend,
            Some(trend) if now < trend.last_moved + STABLE_AFTER => new(trend.began),
            Some(_) | None => new(now),
        });
        self.trend
    }

    /// Records the previous count as valid until `now`, however long ZooKeeper was unreachable.
    fn record_count(&mut self, live: Census, now: Duration) {
        let previous = std::mem::replace(&mut self.last, live);
        match self.peaks.back_mut() {
            Some(peak) if peak.second == now.as_secs() => {
                peak.census = highest(peak.census, previous)
            }
            Some(_) | None => {
                self.peaks.push_back(Peak { second: now.as_secs(), census: previous })
            }
        }
        let oldest = now.saturating_sub(WINDOW).as_secs();
        self.peaks.retain(|peak| peak.second >= oldest);
    }

    /// The highest count within the window.
    pub(super) fn peak(&self) -> Census {
        self.peaks.iter().map(|peak| peak.census).fold(self.last, highest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Feeds (second, providers) pairs to a guard that starts at `stored`. In the result, `+`
    /// deletes, `.` waits and `H` holds.
    fn play(hold_for: u64, stored: u64, counts: &[(u64, u64)]) -> String {
        let census = |providers| Census {
            nodes: providers + 5_000,
            ephemeral: providers + 3_000,
            providers,
        };
        let mut brake = DeletionGuard::new(Duration::from_secs(hold_for), census(stored), None);
        let verdicts = counts.iter().map(|(second, count)| {
            match (brake.allows(census(*count), Duration::from_secs(*second)), brake.hold) {
                (true, _) => '+',
                (false, None) => '.',
                (false, Some(_)) => 'H',
            }
        });
        verdicts.collect()
    }

    #[test]
    fn waves_of_expiries_are_held_back_until_the_hold_expires() {
        let counts = [(0, 950), (2, 800), (4, 500), (6, 499), (15, 0), (16, 0), (17, 0)];
        assert_eq!(play(10, 1_000, &counts), "+..HH++");
        assert_eq!(play(0, 1_000, &counts), "+++++++");
    }

    #[test]
    fn a_hold_outlasts_the_return_of_the_providers() {
        let counts = [(0, 0), (5, 600), (20, 600), (21, 910), (23, 990), (25, 990), (26, 990)];
        assert_eq!(play(600, 1_000, &counts), "HHHHHH+");
    }

    #[test]
    fn a_loss_during_a_long_outage_is_held() {
        assert_eq!(play(600, 1_000, &[(0, 1_000), (3_600, 400)]), "+H");
    }

    #[test]
    fn a_hold_does_not_expire_during_an_outage() {
        let counts = [(0, 0), (100, 0), (110, 0), (119, 0), (120, 0)];
        assert_eq!(play(20, 1_000, &counts), "HHHH+");
    }

    #[test]
    fn small_and_slow_losses_are_not_held_back() {
        assert_eq!(play(600, 10, &[(0, 0)]), "+");
        assert_eq!(play(600, 11, &[(0, 0)]), "H");
        let counts = [(0, 600), (3, 600), (70, 600), (71, 350), (74, 350)];
        assert_eq!(play(600, 1_000, &counts), ".++.+");
        let steady: Vec<_> = (0..10).map(|step| (2 * step, 800 - step)).collect();
        assert_eq!(play(600, 1_000, &steady), "........++");
    }
}
