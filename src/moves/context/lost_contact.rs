//! How many revisions a lost primary may have created since the standby's last contact with it.
//! Pure.

use std::time::Duration;

use super::revision_margins::Margins;

/// The primary may have become this much busier than it was before the contact ended.
const RATE_FACTOR: u64 = 2;
/// Even an idle primary is assumed to use up `Margins::unseen_revisions` within this time.
const MARGIN_LASTS_SECONDS: u64 = 50;

/// The period for which no member vouches for the primary's revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LostContact {
    pub seconds: u64,
    /// The primary's rate before that period.
    pub revisions_per_second: u64,
}

impl LostContact {
    /// How far beyond its last known revision clients may have seen the primary.
    pub(crate) fn unseen_revisions(self, margins: Margins) -> u32 {
        let margin = u64::from(margins.unseen_revisions);
        let rate = (RATE_FACTOR * self.revisions_per_second).max(margin / MARGIN_LASTS_SECONDS);
        let unseen = self.seconds.saturating_mul(rate).saturating_add(margin);
        u32::try_from(unseen).unwrap_or(u32::MAX)
    }

    pub(crate) fn duration(self) -> humantime::FormattedDuration {
        humantime::format_duration(Duration::from_secs(self.seconds))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_margin_grows_with_the_time_and_the_rate() {
        let margins = Margins { entries: 0, unseen_revisions: 5_000, later_revisions: 0 };
        for (seconds, revisions_per_second, unseen) in [
            (0, 1_000, 5_000),
            (240, 0, 29_000),
            (240, 20, 29_000),
            (240, 1_000, 485_000),
            (u64::MAX, 0, u32::MAX),
        ] {
            let lost = LostContact { seconds, revisions_per_second };
            assert_eq!(lost.unseen_revisions(margins), unseen, "{lost:?}");
        }
    }
}
