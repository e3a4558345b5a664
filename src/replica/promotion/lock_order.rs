//! Compares the order of each lock's candidates in the standby with that on the primary. Pure.
//!
//! Replication keeps that order. It can still be wrong in a standby that an older version wrote,
//! after a comparison by content, and after a repair that restored a deleted key.

use std::collections::BTreeMap;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::etcd::lock_key::{in_rounds, lock_of};
use etcd_syncer_model::pipeline::resolve::PrimaryState;
use etcd_syncer_model::pipeline::scope::Scope;

#[derive(Clone, Debug)]
struct Candidate {
    /// The key's name on the primary.
    key: Bytes,
    on_primary: Revision,
}

/// The locks that have waiters, each with its candidates in the primary's order.
#[derive(Debug)]
pub(super) struct ContendedLocks(Vec<Vec<Candidate>>);

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct LockOrder {
    /// The keys that must be created again, one round after another, by their names on the primary.
    pub(super) misplaced: Vec<Vec<Bytes>>,
    /// True if no waiter may resume its watch. A waiter remembers its create revision on the
    /// primary, and takes the lock once it finds no candidate below that revision.
    pub(super) misleads_waiters: bool,
}

impl LockOrder {
    /// Adds the misplaced keys to those whose create revision is not the primary's.
    pub(super) fn lost_with(&self, mut misaligned: Vec<Bytes>) -> Vec<Bytes> {
        misaligned.extend(self.misplaced.iter().flatten().cloned());
        misaligned.sort_unstable();
        misaligned.dedup();
        misaligned
    }
}

impl ContendedLocks {
    pub(super) fn of(state: &PrimaryState, scope: &Scope) -> Self {
        let mut locks = BTreeMap::<&[u8], Vec<Candidate>>::new();
        for (id, lease) in state.leases() {
            for key in lease.keys().filter(|key| scope.contains(key)) {
                if let Some((lock, meta)) = lock_of(key, id).zip(state.key(key)) {
                    locks.entry(lock).or_default().push(Candidate {
                        key: Bytes::copy_from_slice(key),
                        on_primary: meta.created,
                    });
                }
            }
        }
        let mut locks = Vec::from_iter(locks.into_values().filter(|lock| lock.len() > 1));
        for lock in &mut locks {
            lock.sort_by_key(|candidate| candidate.on_primary);
        }
        Self(locks)
    }

    /// The keys of all candidates, in ascending order.
    pub(super) fn keys(&self) -> Vec<&[u8]> {
        let mut keys = Vec::from_iter(self.0.iter().flatten().map(|candidate| &*candidate.key));
        keys.sort_unstable();
        keys
    }

    /// `in_standby` has the create revision of each candidate that exists in the standby.
    pub(super) fn compare(&self, in_standby: &BTreeMap<Bytes, Revision>) -> LockOrder {
        let mut misplaced = Vec::new();
        let mut misleads_waiters = false;
        for (number, lock) in self.0.iter().enumerate() {
            // The highest create revision in the standby among the earlier candidates.
            let mut latest = Revision(0);
            // The primary itself has no order for the candidates of one revision.
            for peers in lock.chunk_by(|one, next| one.on_primary == next.on_primary) {
                let earlier = latest;
                for candidate in peers {
                    let Some(&created) = in_standby.get(&candidate.key) else {
                        continue;
                    };
                    misleads_waiters |= earlier >= candidate.on_primary;
                    if created <= earlier {
                        misplaced.push((number, &candidate.key));
                        // The new key comes after all others, so the rest must follow it.
                        latest = Revision(i64::MAX);
                    }
                    latest = latest.max(created);
                }
            }
        }
        let misleads_waiters = misleads_waiters || !misplaced.is_empty();
        let rounds = in_rounds(misplaced, |(number, _)| *number).into_iter();
        let keys =
            |round: Vec<(usize, &Bytes)>| round.iter().map(|&(_, key)| key.clone()).collect();
        LockOrder { misplaced: rounds.map(keys).collect(), misleads_waiters }
    }
}

#[cfg(test)]
mod tests {
    use itertools::Itertools as _;

    use super::*;

    fn compare(on_primary: &[i64], in_standby: &[i64]) -> LockOrder {
        let key = |number: usize| Bytes::from(number.to_string());
        let candidates = on_primary
            .iter()
            .enumerate()
            .map(|(number, at)| Candidate { key: key(number), on_primary: Revision(*at) });
        let created = in_standby.iter().enumerate();
        let created = created.map(|(number, at)| (key(number), Revision(*at)));
        ContendedLocks(vec![candidates.collect()]).compare(&created.collect())
    }

    #[test]
    fn creating_the_misplaced_keys_again_restores_every_order() {
        for before in std::iter::repeat_n(1..=4, 4).multi_cartesian_product() {
            let order = compare(&[10, 11, 12, 13], &before);
            assert_eq!(order.misplaced.is_empty(), before.is_sorted_by(|one, next| one < next));
            let mut after = before.clone();
            for (revision, round) in (20..).zip(&order.misplaced) {
                for key in round {
                    after[usize::from(key[0] - b'0')] = revision;
                }
            }
            assert!(after.is_sorted_by(|one, next| one < next), "{before:?}");
            assert_eq!(after[0], before[0], "the holder keeps its key");
        }
    }

    #[test]
    fn a_waiter_is_misled_if_its_predecessor_is_not_below_its_old_revision() {
        let misleads = |in_standby| compare(&[10, 12, 13], in_standby).misleads_waiters;
        assert!(!misleads(&[10, 12, 13]));
        assert!(!misleads(&[2, 3, 4]));
        assert!(!misleads(&[11, 12, 20]));
        assert!(misleads(&[12, 14, 15]));
        assert!(misleads(&[10, 13, 14]));
        assert!(misleads(&[2, 3, 3]), "a waiter would see a deletion");
    }

    #[test]
    fn candidates_of_one_revision_and_missing_keys_need_no_order() {
        assert_eq!(compare(&[10, 10, 11], &[2, 2, 3]), LockOrder::default());
        assert_eq!(compare(&[10, 11, 12], &[2, 3]), LockOrder::default());
    }
}
