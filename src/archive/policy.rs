//! How long an archive is kept. Pure.

use std::fmt;
use std::time::Duration;

use etcd_syncer_base::text::plural::pluralize;
use itertools::Itertools as _;

use super::long_term::Keep;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Policy {
    /// Every state of this age stays restorable. In whole seconds.
    pub period: Duration,
    pub keep: Keep,
}

impl Policy {
    /// The period of an instance that leaves the deletion of old objects to the store.
    pub const OFF: Duration = Duration::from_secs(u64::MAX);
    /// How long a much shorter policy waits before it deletes anything. This outlasts a weekend.
    pub const SHORTENING_DELAY: Duration = Duration::from_secs(3 * 24 * 3600);

    pub fn of_period(period: Duration) -> Self {
        let keep = Keep::default();
        Self { period, keep }
    }

    /// Spells out the units, because `1m` may be mistaken for a month.
    pub fn describe(self) -> String {
        if self.period == Self::OFF {
            return "leaves the retention to the store".to_owned();
        }
        let mut text = format!("keeps every state for {}", in_words(self.period));
        if !self.keep.is_none() {
            let counts = self.keep.counts().into_iter().zip(["day", "week", "month"]);
            let periods = counts
                .filter(|(count, _)| *count > 0)
                .map(|(count, unit)| pluralize(u64::from(count), unit))
                .join(", ");
            text += &format!(", and a base for each of {periods}");
        }
        text
    }

    /// True if the period, or one of the counts, is less than half of the earlier one.
    pub(super) fn is_much_shorter_than(self, earlier: Self) -> bool {
        let mut counts = self.keep.counts().into_iter().zip(earlier.keep.counts());
        self.period < earlier.period / 2
            || counts.any(|(own, earlier)| own.saturating_mul(2) < earlier)
    }

    /// The shortest policy that keeps everything that either of the two keeps.
    pub(super) fn union(self, other: Self) -> Self {
        Self {
            period: self.period.max(other.period),
            keep: Keep {
                daily: self.keep.daily.max(other.keep.daily),
                weekly: self.keep.weekly.max(other.keep.weekly),
                monthly: self.keep.monthly.max(other.keep.monthly),
            },
        }
    }
}

/// Uses the largest unit that needs no fraction.
fn in_words(period: Duration) -> String {
    let seconds = period.as_secs();
    for (unit, length) in [("day", 24 * 3600), ("hour", 3600), ("minute", 60)] {
        if seconds.is_multiple_of(length) {
            return pluralize(seconds / length, unit);
        }
    }
    pluralize(seconds, "second")
}

/// Displayed as its options.
impl fmt::Display for Policy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.period == Self::OFF {
            f.write_str("--archive-retention=off")?;
        } else {
            let period = humantime::format_duration(self.period).to_string();
            write!(f, "--archive-retention={}", period.replace(' ', ""))?;
        }
        if !self.keep.is_none() {
            write!(f, " --archive-keep={}", self.keep)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_policy_is_described_with_whole_words() {
        for (period, keep, expected) in [
            ("1m", "none", "1 minute"),
            ("90s", "none", "90 seconds"),
            ("36h", "none", "36 hours"),
            ("7d", "weekly=1,monthly=24", "7 days, and a base for each of 1 week, 24 months"),
        ] {
            let policy = Policy {
                period: humantime::parse_duration(period).unwrap(),
                keep: Keep::parse(keep).unwrap(),
            };
            assert_eq!(policy.describe(), format!("keeps every state for {expected}"));
        }
    }
}
