//! Maps revisions of the primary to revisions of the standby, so that the replica can replicate
//! compactions. Pure.
//!
//! The two clusters may number their revisions differently, so both revisions are recorded after
//! each batch. When the primary is compacted at `r`, the standby is compacted at the last recorded
//! revision that contains nothing newer than `r`. Every state that is still readable on the primary
//! thus stays readable on the standby, provided that it was written there.
//!
//! No batch both deletes and puts a key, so compacting at these revisions cannot trigger the key
//! loss of etcd 3.5 to 3.7.

use std::collections::VecDeque;

use etcd_syncer_base::etcd::ids::Revision;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CompactionPolicy {
    /// Compact the standby whenever the primary is compacted, up to the corresponding revision.
    #[default]
    Follow,
    /// Leave the standby's compaction to other tools.
    None,
}

impl CompactionPolicy {
    pub fn follows(self) -> bool {
        self == Self::Follow
    }
}

/// Past pairs of revisions at which the primary and the standby had the same content.
#[derive(Clone, Debug)]
pub struct RevisionMap {
    /// Strictly ascending in both revisions. The last point is for the latest batch.
    points: VecDeque<RevisionPair>,
    /// One point is retained for every `stride` batches.
    stride: usize,
    /// The number of batches that the last point covers.
    since: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct RevisionPair {
    primary: Revision,
    standby: i64,
}

/// The maximum number of points. At the limit, every second point is dropped and the stride
/// doubles. After two weeks at 100 batches per second, the points are about five minutes apart.
const REVISION_PAIRS_MAX: usize = 4096;

impl RevisionMap {
    /// Starts with one pair of corresponding revisions.
    pub fn new(primary: Revision, standby: i64) -> Self {
        Self { points: VecDeque::from([RevisionPair { primary, standby }]), stride: 1, since: 1 }
    }

    /// Records the revisions after a batch was written.
    pub fn note(&mut self, primary: Revision, standby: i64) {
        let replaced = self.points.pop_back_if(|last| last.primary >= primary);
        if replaced.is_none() {
            if self.since < self.stride {
                self.points.pop_back();
                self.since += 1;
            } else {
                self.since = 1;
            }
        }
        if self.points.len() == REVISION_PAIRS_MAX {
            self.points = self.points.iter().copied().step_by(2).collect();
            self.stride = self.stride.saturating_mul(2);
        }
        self.points.push_back(RevisionPair { primary, standby });
    }

    /// The revision at which to compact the standby when the primary is compacted at `compacted`,
    /// or `None` if that precedes all recorded points. Drops the earlier points.
    pub fn compact(&mut self, compacted: Revision) -> Option<i64> {
        let count = self.points.partition_point(|point| point.primary <= compacted);
        let last = count.checked_sub(1)?;
        self.points.drain(..last);
        // Record points more densely again now that there is room.
        while self.stride > 1 && self.points.len() < REVISION_PAIRS_MAX / 4 {
            self.stride /= 2;
        }
        self.points.front().map(|point| point.standby)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn compact(milestones: &mut RevisionMap, revision: i64) -> Option<i64> {
        milestones.compact(Revision(revision))
    }

    #[test]
    fn compaction_maps_to_the_last_revision_at_or_before_it() {
        let mut milestones = RevisionMap::new(Revision(10), 100);
        milestones.note(Revision(12), 101);
        milestones.note(Revision(12), 103);
        milestones.note(Revision(20), 104);
        for (primary, standby) in [
            (-1, None),
            (9, None),
            (10, Some(100)),
            (11, Some(100)),
            (13, Some(103)),
            (12, Some(103)),
            (19, Some(103)),
            (11, None),
            (20, Some(104)),
            (99, Some(104)),
        ] {
            assert_eq!(compact(&mut milestones, primary), standby, "{primary}");
        }
    }

    #[test]
    fn memory_is_bounded_and_the_recent_past_is_exact() {
        let mut milestones = RevisionMap::new(Revision(1), 3);
        for n in 2..=1_000_000 {
            milestones.note(Revision(n), 3 * n);
            assert!(milestones.points.len() <= REVISION_PAIRS_MAX);
        }
        assert!(milestones.points.len() > REVISION_PAIRS_MAX / 2 - 2);
        for (primary, nearest) in
            [(1, 1), (500_000, 499_000), (999_000, 998_000), (1_000_000, 1_000_000)]
        {
            let mut copy = milestones.clone();
            let standby = compact(&mut copy, primary).unwrap();
            assert!((3 * nearest..=3 * primary).contains(&standby), "{standby}");
        }
        compact(&mut milestones, 990_000);
        for n in 1_000_001..1_000_100 {
            milestones.note(Revision(n), 3 * n);
        }
        assert_eq!(compact(&mut milestones, 1_000_050), Some(3 * 1_000_050));
    }

    proptest! {
        /// The result is the latest recorded revision that does not exceed the primary's
        /// compaction.
        #[test]
        fn standby_is_never_compacted_further_than_the_primary(
            steps in prop::collection::vec((0..3_i64, 1..4_i64), 1..60),
            compacted in 0..100_i64,
        ) {
            let mut milestones = RevisionMap::new(Revision(1), 1);
            let mut all = vec![(1, 1)];
            for (primary, standby) in steps {
                let (last_primary, last_standby) = all[all.len() - 1];
                let next = (last_primary + primary, last_standby + standby);
                milestones.note(Revision(next.0), next.1);
                all.push(next);
            }
            let expected = all.iter().rfind(|(primary, _)| *primary <= compacted);
            prop_assert_eq!(compact(&mut milestones, compacted), expected.map(|(_, s)| *s));
        }
    }
}
