//! A set of keys stored as disjoint ranges, such as the keys that a batch deletes. Pure.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

use crate::etcd::range::KeyRange;

/// Overlapping ranges are merged on insertion. Ranges that are only adjacent are kept separate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangeSet {
    /// Keyed by the start of each range.
    ranges: BTreeMap<Bytes, KeyRange>,
}

impl FromIterator<KeyRange> for RangeSet {
    fn from_iter<T: IntoIterator<Item = KeyRange>>(ranges: T) -> Self {
        let mut set = Self::default();
        ranges.into_iter().for_each(|range| set.insert(range));
        set
    }
}

impl RangeSet {
    pub fn insert(&mut self, range: KeyRange) {
        let mut union = range;
        for old in self.overlapping(&union) {
            self.ranges.remove(old.start());
            union = union.hull(&old);
        }
        self.ranges.insert(union.start().clone(), union);
    }

    pub fn remove(&mut self, hole: &KeyRange) {
        for old in self.overlapping(hole) {
            self.ranges.remove(old.start());
            for part in old.without(hole) {
                self.ranges.insert(part.start().clone(), part);
            }
        }
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        self.ranges
            .range::<[u8], _>((Bound::Unbounded, Bound::Included(key)))
            .next_back()
            .is_some_and(|(_, range)| range.contains(key))
    }

    /// The number of ranges, not of keys.
    pub fn len(&self) -> usize {
        self.ranges.len()
    }

    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    pub fn overlaps(&self, range: &KeyRange) -> bool {
        !self.overlapping(range).is_empty()
    }

    /// The ranges, in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = &KeyRange> {
        self.ranges.values()
    }

    /// The ranges that overlap `range`, in ascending order.
    fn overlapping(&self, range: &KeyRange) -> Vec<KeyRange> {
        let start = range.start().as_ref();
        let below = (Bound::Unbounded, Bound::Excluded(start));
        let before = self.ranges.range::<[u8], _>(below).next_back();
        let within = self.ranges.range::<[u8], _>(range.bounds());
        before
            .into_iter()
            .chain(within)
            .map(|(_, old)| old)
            .filter(|old| old.overlaps(range))
            .cloned()
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn keys() -> Vec<Bytes> {
        let mut keys = vec![Bytes::new()];
        for a in 0..4_u8 {
            keys.push(vec![a].into());
            for b in 0..4_u8 {
                keys.push(vec![a, b].into());
            }
        }
        keys
    }

    fn any_range() -> impl Strategy<Value = Option<KeyRange>> {
        let key = prop::sample::select(keys());
        let end = prop_oneof![prop::sample::select(keys()), Just(Bytes::from_static(&[0]))];
        (key, end).prop_map(|(key, end)| KeyRange::of_request(&key, &end))
    }

    proptest! {
        #[test]
        fn contains_the_keys_that_were_inserted_and_not_removed(
            steps in prop::collection::vec((any::<bool>(), any_range()), 0..12),
        ) {
            let mut set = RangeSet::default();
            let mut model = std::collections::BTreeSet::new();
            for (inserts, range) in steps {
                let Some(range) = range else { continue };
                let covered = keys().into_iter().filter(|key| range.contains(key));
                if inserts {
                    model.extend(covered);
                    set.insert(range);
                } else {
                    covered.for_each(|key| { model.remove(&key); });
                    set.remove(&range);
                }
                let held: std::collections::BTreeSet<Bytes> =
                    keys().into_iter().filter(|key| set.contains(key)).collect();
                prop_assert_eq!(&held, &model);
                let ranges: Vec<_> = set.iter().collect();
                for pair in ranges.windows(2) {
                    prop_assert!(!pair[0].overlaps(pair[1]) && pair[0].start() < pair[1].start());
                }
            }
        }
    }
}
