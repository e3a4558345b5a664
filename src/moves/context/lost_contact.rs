//! How many revisions a lost primary may have created since the standby was last in sync. Pure.

use std::time::Duration;

use super::revision_margins::Margins;

/// The primary may have become this much busier than it was before the contact ended.
const RATE_FACTOR: u64 = 2;

/// The period for which no member vouches for the primary's revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LostContact {
    pub seconds: u64,
    /// False if no instance has recorded when the standby was in sync. The period then starts at
    /// the last replicated write, and is not reported.
    pub is_verified: bool,
    /// The primary's rate before that period.
    pub revisions_per_second: u64,
    /// The last revision that a running instance has heard of, or 0.
    pub primary_revision: i64,
}

impl LostContact {
    /// The standby has not followed the primary's present history at any time.
    pub(crate) const UNKNOWN: Self = Self {
        seconds: u64::MAX,
        is_verified: false,
        revisions_per_second: 0,
        primary_revision: 0,
    };

    /// How far beyond its last known revision clients may have seen the primary.
    pub(crate) fn unseen_revisions(self, margins: Margins) -> i64 {
        let margin = u64::from(margins.unseen_revisions);
        let rate = (RATE_FACTOR * self.revisions_per_second).max(margins.idle_rate.into());
        let unseen = self.seconds.saturating_mul(rate).saturating_add(margin);
        u32::try_from(unseen).unwrap_or(u32::MAX).min(margins.unseen_max).into()
    }

    /// The period, if it is known and not empty.
    pub(crate) fn duration(self) -> Option<humantime::FormattedDuration> {
        let duration = Duration::from_secs(self.seconds);
        (self.is_verified && self.seconds > 0).then(|| humantime::format_duration(duration))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_margin_grows_with_the_time_and_the_rate() {
        let margins = Margins {
            entries: 0,
            unseen_revisions: 5_000,
            idle_rate: 100,
            unseen_max: 2_000_000,
            later_revisions: 0,
        };
        for (seconds, revisions_per_second, unseen) in [
            (0, 1_000, 5_000),
            (240, 0, 29_000),
            (240, 20, 29_000),
            (240, 1_000, 485_000),
            (u64::MAX, 0, 2_000_000),
        ] {
            let lost = LostContact { seconds, revisions_per_second, ..LostContact::default() };
            assert_eq!(lost.unseen_revisions(margins), unseen, "{lost:?}");
        }
    }
}
