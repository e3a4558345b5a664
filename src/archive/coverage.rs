//! The states of one history that can be restored, and those that were lost. Pure.

use std::collections::BTreeSet;

use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_base::text::{Message, message};
use etcd_syncer_base::time::Timestamp;

use super::catalog::Catalog;
use super::object::{Base, Object, ObjectId, Timeline};
use super::policy::Policy;

#[derive(Clone, Debug, Default)]
pub(super) struct Coverage {
    pub(super) periods: Vec<Period>,
    pub(super) long_term: BTreeSet<Object<Base>>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Period {
    pub(super) from: Timestamp,
    pub(super) until: Timestamp,
}

impl Catalog {
    pub(super) fn coverage(&self, own: Timeline) -> Coverage {
        self.coverage_without(own, &self.unusable())
    }

    fn coverage_without(&self, own: Timeline, unusable: &BTreeSet<ObjectId>) -> Coverage {
        let ancestry = self.ancestry(own);
        let mut ranges = self.ranges_without(unusable);
        ranges.retain(|range| ancestry.contains(&range.timeline()));
        let periods = ranges.iter().map(|range| Period { from: range.from(), until: range.until });
        let long_term = self
            .long_term
            .iter()
            .filter(|base| ancestry.contains(&base.timeline) && !unusable.contains(&base.id()));
        Coverage { periods: periods.collect(), long_term: long_term.copied().collect() }
    }

    /// The losses that one listing shows without any earlier one: the holes, and the states that
    /// need a damaged object.
    pub(super) fn evident_losses(&self, own: Timeline) -> Coverage {
        let mut unusable = self.unusable();
        unusable.retain(|object| !self.is_damaged(*object));
        let mut expected = self.coverage_without(own, &unusable);
        let ancestry = self.ancestry(own);
        let mut ranges = self.ranges();
        ranges.retain(|range| ancestry.contains(&range.timeline()));
        for range in &ranges {
            let hole = self.hole_before(&ranges, range);
            expected
                .periods
                .extend(hole.map(|hole| Period { from: hole.from, until: range.from() }));
        }
        expected.without(&self.coverage(own))
    }
}

impl Coverage {
    pub(super) fn is_empty(&self) -> bool {
        self.periods.is_empty() && self.long_term.is_empty()
    }

    pub(super) fn extend(&mut self, more: Self) {
        self.periods.extend(more.periods);
        self.long_term.extend(more.long_term);
    }

    pub(super) fn without(mut self, other: &Self) -> Self {
        for covered in &other.periods {
            self.remove_period(*covered);
        }
        self.long_term.retain(|base| !other.long_term.contains(base));
        self
    }

    fn remove_period(&mut self, removed: Period) {
        let rests = self.periods.iter().flat_map(|period| {
            let before = Period { from: period.from, until: period.until.min(removed.from) };
            let after = Period { from: period.from.max(removed.until), until: period.until };
            [before, after]
        });
        self.periods = rests.filter(|rest| rest.from < rest.until).collect();
    }

    /// Of these lost states, those that the policy would still keep beside the `remaining` ones.
    pub(super) fn promised(self, remaining: &Self, policy: Policy, now: Timestamp) -> Self {
        let mut lost = self.without(remaining);
        // Without a retention, the store expires the oldest states, but no others.
        let expired_until = if policy.period == Policy::OFF {
            remaining.periods.iter().map(|period| period.from).min().unwrap_or_default()
        } else {
            now.minus(policy.period)
        };
        lost.remove_period(Period { from: Timestamp(0), until: expired_until });
        let all = remaining.long_term.iter().chain(&lost.long_term);
        lost.long_term = &lost.long_term & &policy.keep.select(all, now);
        lost
    }

    /// Describes these states as lost.
    pub(super) fn loss(&self) -> Option<Message> {
        let from = self.periods.iter().map(|period| period.from).min();
        let until = self.periods.iter().map(|period| period.until).max();
        let mut parts = Vec::new();
        if let Some((from, until)) = from.zip(until) {
            parts.push(format!("states between {from} and {until}"));
        }
        if !self.long_term.is_empty() {
            parts.push(pluralize(self.long_term.len(), "long-term base"));
        }
        let what = parts.join(", and ");
        let text = message![
            "{what} can no longer be restored, because objects were deleted, damaged or moved to \
             cold storage",
            hint = "check the store's lifecycle rules, its mount, and who else can change it",
            hint = "after you have put objects back, restart the instance to list them at once"
        ];
        (!self.is_empty()).then(|| text.with_id("archive-history-lost"))
    }
}
