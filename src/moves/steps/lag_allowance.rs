//! Decides whether replication has recovered enough for the pacer's next slice. Pure.
//!
//! While a standby writes the revisions that a slice has delayed, more arrive. If the standby has
//! little spare capacity, most of the delay therefore remains, and would add up over the slices.

use std::time::Duration;

/// The lag that earlier slices may leave, above the lag that replication has without them.
const ADDED_LAG_MAX: Duration = Duration::from_millis(100);
/// A lag that lasts this long after a slice has another cause.
const WAIT_MAX: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct LagAllowance {
    baseline: Option<Duration>,
}

impl LagAllowance {
    /// Records a measured lag. Returns true if the next slice may be sent.
    pub(super) fn admits(&mut self, lag: Duration, since_slice: Duration) -> bool {
        let baseline = match self.baseline {
            Some(baseline) if since_slice < WAIT_MAX => baseline.min(lag),
            Some(_) | None => lag,
        };
        self.baseline = Some(baseline);
        lag <= baseline + ADDED_LAG_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLICE: Duration = Duration::from_millis(50);

    #[test]
    fn slices_do_not_add_up_on_a_standby_with_little_spare_capacity() {
        for busy_percent in 0..=97 {
            let mut allowance = LagAllowance::default();
            let mut lag = Duration::ZERO;
            for _ in 0..1_000 {
                lag += SLICE * busy_percent / 100;
                assert!(lag <= 4 * SLICE, "{lag:?} at {busy_percent} %");
                let mut since_slice = Duration::ZERO;
                let mut is_admitted = false;
                while !is_admitted {
                    since_slice += lag;
                    is_admitted = allowance.admits(lag, since_slice);
                    // The revisions that have arrived during the wait.
                    lag = lag * busy_percent / 100;
                }
            }
        }
    }

    #[test]
    fn a_lasting_lag_delays_only_one_slice() {
        let lasting = Duration::from_millis(400);
        let mut allowance = LagAllowance::default();
        assert!(allowance.admits(SLICE, SLICE));
        assert!(!allowance.admits(lasting, lasting));
        assert!(allowance.admits(lasting, WAIT_MAX));
        assert!(allowance.admits(lasting, lasting));
    }
}
