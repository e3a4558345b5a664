//! Chooses the bases that are kept after their log has expired. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use chrono::{DateTime, Datelike as _};
use etcd_syncer_base::time::Timestamp;
use itertools::Itertools as _;

use super::object::{Base, Object};

const DAY_MILLISECONDS: u64 = 24 * 3600 * 1000;
const SYNTAX: &str = "expected counts such as daily=30,weekly=12,monthly=24, or none";

/// For how many days, weeks and months the first base is kept. Periods without a base do not count,
/// so downtime expires nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Keep {
    pub daily: u16,
    pub weekly: u16,
    pub monthly: u16,
}

fn day_of(time: Timestamp) -> u64 {
    time.0 / DAY_MILLISECONDS
}

/// A week begins on Monday, three days before the Unix epoch.
fn week_of(time: Timestamp) -> u64 {
    (day_of(time) + 3) / 7
}

fn month_of(time: Timestamp) -> u64 {
    let date = DateTime::from_timestamp_millis(time.0.cast_signed()).unwrap_or_default();
    u64::from(date.year().unsigned_abs() * 12 + date.month0())
}

impl Keep {
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        let mut keep = Self::default();
        if text.trim() == "none" {
            return Ok(keep);
        }
        for rule in text.split(',') {
            let (name, count) = rule.split_once('=').ok_or(SYNTAX)?;
            let field = match name.trim() {
                "daily" => &mut keep.daily,
                "weekly" => &mut keep.weekly,
                "monthly" => &mut keep.monthly,
                _ => return Err(SYNTAX),
            };
            if *field != 0 {
                return Err("each of daily, weekly and monthly may appear once");
            }
            *field = count.trim().parse().map_err(|_| SYNTAX)?;
        }
        Ok(keep)
    }

    pub fn is_none(self) -> bool {
        self == Self::default()
    }

    pub(super) fn counts(self) -> [u16; 3] {
        [self.daily, self.weekly, self.monthly]
    }

    /// In each period, a long-term base is preferred, and then the earliest base. A base with a
    /// date in the future is kept without being counted, because a clock is wrong.
    pub(super) fn select<'a>(
        self,
        candidates: impl IntoIterator<Item = &'a Object<Base>>,
        now: Timestamp,
    ) -> BTreeSet<Object<Base>> {
        let mut candidates = Vec::from_iter(candidates);
        candidates.sort_by_key(|base| (!base.is_long_term, base.content.time));
        let periods: [fn(Timestamp) -> u64; 3] = [day_of, week_of, month_of];
        let mut selected = BTreeSet::new();
        for (count, period_of) in self.counts().into_iter().zip(periods) {
            if count == 0 {
                continue;
            }
            let mut firsts = BTreeMap::new();
            for base in &candidates {
                firsts.entry(period_of(base.content.time)).or_insert(**base);
            }
            let future = firsts.split_off(&(period_of(now) + 1));
            selected.extend(future.into_values());
            selected.extend(firsts.into_values().rev().take(count.into()));
        }
        selected
    }
}

impl fmt::Display for Keep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_none() {
            return f.write_str("none");
        }
        let rules = ["daily", "weekly", "monthly"].into_iter().zip(self.counts());
        let mut rules =
            rules.filter(|(_, count)| *count > 0).map(|(name, count)| format!("{name}={count}"));
        f.write_str(&rules.join(","))
    }
}

#[cfg(test)]
mod tests {
    use etcd_syncer_base::etcd::ids::{RaftIndex, Revision};

    use super::*;
    use crate::Timeline;

    fn time(date: &str) -> Timestamp {
        Timestamp::parse(&format!("{date}T12:00:00Z")).unwrap()
    }

    fn base(date: &str) -> Object<Base> {
        let content =
            Base { index: RaftIndex(1), time: time(date), revision: Revision(1), is_first: false };
        Object::of(Timeline::LEAST, content, b"")
    }

    #[test]
    fn the_first_base_of_each_recent_period_is_selected() {
        // February 1 is a Monday.
        let dates = ["2026-11-30", "2027-01-30", "2027-01-31", "2027-02-01", "2027-02-02"];
        let bases = dates.map(base);
        for (rules, now, expected) in [
            ("none", "2027-02-02", &[][..]),
            ("daily=2", "2027-02-02", &[3, 4]),
            ("daily=2", "2030-01-01", &[3, 4]),
            ("daily=1", "2027-01-31", &[2, 3, 4]),
            ("weekly=2", "2027-02-02", &[1, 3]),
            ("daily=1,monthly=3", "2027-02-02", &[0, 1, 3, 4]),
        ] {
            let keep = Keep::parse(rules).unwrap();
            assert_eq!(keep.to_string(), rules);
            let expected = expected.iter().map(|place: &usize| bases[*place]).collect();
            assert_eq!(keep.select(&bases, time(now)), expected, "{rules} at {now}");
        }
    }

    #[test]
    fn unclear_rules_are_refused() {
        for text in ["", "12m", "daily", "yearly=1", "daily=-1", "daily=1,daily=2"] {
            assert!(Keep::parse(text).is_err(), "{text}");
        }
    }
}
