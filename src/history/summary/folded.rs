//! Sums up routine deletions, and replaces the older ones by their sums, so that a busy queue needs
//! no more memory than a quiet one. Pure.

use std::collections::{BTreeMap, HashMap};

use etcd_syncer_base::time::Timestamp;

use super::activity::Activity;
use super::groups::final_verdicts;
use super::removal::Removal;
use super::routine::Verdict;
use crate::key_path::collection;

/// The latest removals of each series stay, because they show what is usual.
const KEPT_PER_SERIES: usize = 4_000;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Series {
    stretch: usize,
    user: String,
    collection: Vec<u8>,
}

impl Series {
    fn of(removal: &Removal) -> Self {
        let user = removal.request.user.clone();
        Self { stretch: removal.stretch, user, collection: collection(&removal.key) }
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct RoutineSums(BTreeMap<(Verdict, Series), Activity>);

impl RoutineSums {
    /// Counts a removal, unless it may be an accident, or precedes `since`.
    pub(super) fn add(&mut self, removal: &Removal, verdict: Verdict, since: Timestamp) {
        if is_routine(verdict) && removal.request.time >= since {
            let activity = removal.activity();
            let sum = self.0.entry((verdict, Series::of(removal)));
            sum.and_modify(|sum| sum.absorb(&activity)).or_insert(activity);
        }
    }

    pub(super) fn with(&self, wanted: Verdict) -> impl Iterator<Item = &Activity> {
        self.0.iter().filter(move |((verdict, _), _)| *verdict == wanted).map(|(_, sum)| sum)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Activity> {
        self.0.values()
    }

    /// Counts the older routine removals. Returns for each removal whether it is still needed.
    pub(super) fn fold(&mut self, all: &[Removal], since: Timestamp) -> Vec<bool> {
        let verdicts = final_verdicts(all);
        let mut is_kept = vec![true; all.len()];
        let mut later = HashMap::<Series, usize>::new();
        for (index, removal) in all.iter().enumerate().rev() {
            if is_routine(verdicts[index]) && removal.ended.is_some() {
                let count = later.entry(Series::of(removal)).or_default();
                *count += 1;
                is_kept[index] = *count <= KEPT_PER_SERIES;
            }
        }
        for (index, removal) in all.iter().enumerate().filter(|(index, _)| !is_kept[*index]) {
            self.add(removal, verdicts[index], since);
        }
        self.0.values_mut().for_each(|sum| sum.may_miss_fewer = sum.missing > 0);
        is_kept
    }
}

fn is_routine(verdict: Verdict) -> bool {
    matches!(verdict, Verdict::Routine | Verdict::Backlog)
}
