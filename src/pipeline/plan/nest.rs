//! Arranges the operations of one transaction so that each list in it stays within the standby's
//! `--max-txn-ops`. Pure.
//!
//! etcd counts the operations of a transaction list by list: a transaction whose longest list has
//! `n` operations leaves `limit - n` to the lists of each transaction nested in it. So nesting lets
//! one atomic transaction carry thousands of operations.
//!
//! # Source
//! etcd `server/etcdserver/api/v3rpc/key.go`, `checkTxnRequest` (3.4 to 3.7).

/// A list of operations with transactions nested in it.
#[derive(Clone, Debug, PartialEq)]
pub enum Nested<T> {
    Op(T),
    /// A transaction without a condition, which does all of these.
    Txn(Vec<Nested<T>>),
}

/// The longest list for a batch in one transaction of a standby with this `--max-txn-ops`: three
/// places are for the checkpoint, the journal and one more change of the ledger.
#[must_use]
pub fn list_max(txn_ops_max: usize) -> usize {
    txn_ops_max.saturating_sub(3)
}

/// How many levels of nesting are used at most; three carry 950,000 operations at the default
/// limit.
const DEPTH_MAX: usize = 3;

/// The number of operations that a list of at most `list_max` entries can carry.
#[must_use]
pub fn capacity(list_max: usize) -> usize {
    capacity_at(list_max, DEPTH_MAX)
}

/// The smallest `--max-txn-ops` of a standby with which one transaction carries so many operations.
#[must_use]
pub fn enough_txn_ops(ops: usize) -> usize {
    let mut limits = 1..;
    let enough = limits.find(|limit| capacity(list_max(*limit)) >= ops);
    enough.unwrap_or(usize::MAX)
}

/// Each list shortens those below it by its own length, so lists of one length carry the most.
fn capacity_at(list_max: usize, depth: usize) -> usize {
    let levels = 1..=(depth + 1).min(list_max);
    let products = levels.map(|levels| {
        let (length, longer) = (list_max / levels, list_max % levels);
        let lengths = (0..levels).map(|level| length + usize::from(level < longer));
        lengths.product()
    });
    products.max().unwrap_or(0)
}

/// Arranges `ops` so that no list is longer than it may be; None if they do not fit.
pub fn nest<T>(ops: Vec<T>, list_max: usize) -> Option<Vec<Nested<T>>> {
    (0..=DEPTH_MAX)
        .find(|depth| capacity_at(list_max, *depth) >= ops.len())
        .map(|depth| {
            let mut rest = ops.into_iter();
            fill(&mut rest, list_max, depth)
        })
}

/// Takes as many operations as a list of `list_max` entries can hold with `depth` levels below it.
fn fill<T>(
    ops: &mut impl ExactSizeIterator<Item = T>,
    list_max: usize,
    depth: usize,
) -> Vec<Nested<T>> {
    if depth == 0 {
        return ops.take(list_max).map(Nested::Op).collect();
    }
    let wanted = ops.len().min(capacity_at(list_max, depth));
    let children = (1..=list_max)
        .find(|children| children * capacity_at(list_max - children, depth - 1) >= wanted)
        .unwrap_or(list_max);
    (0..children)
        .map(|_| Nested::Txn(fill(ops, list_max - children, depth - 1)))
        .filter(|child| !matches!(child, Nested::Txn(list) if list.is_empty()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// etcd's own check, written down once more.
    fn fits<T>(list: &[Nested<T>], limit: usize) -> bool {
        list.len() <= limit
            && list.iter().all(|entry| match entry {
                Nested::Op(_) => true,
                Nested::Txn(inner) => fits(inner, limit - list.len()),
            })
    }

    fn flat<T: Clone>(list: &[Nested<T>]) -> Vec<T> {
        list.iter()
            .flat_map(|entry| match entry {
                Nested::Op(op) => vec![op.clone()],
                Nested::Txn(inner) => flat(inner),
            })
            .collect()
    }

    #[test]
    fn a_short_list_is_left_flat() {
        assert_eq!(
            nest(vec![1, 2], 2),
            Some(vec![Nested::Op(1), Nested::Op(2)])
        );
        assert_eq!(nest(Vec::<u8>::new(), 2), Some(vec![]));
    }

    #[test]
    fn known_capacities_at_the_default_limit() {
        assert_eq!(capacity_at(128, 1), 64 * 64);
        assert_eq!(capacity(list_max(128)), 32 * 31 * 31 * 31);
        assert_eq!(capacity(4_096), 1 << 40);
    }

    #[test]
    fn the_limit_that_is_named_is_enough_and_no_smaller_one_is() {
        for ops in [1, 2, 27, 100, 5_000, 75_000, capacity(list_max(128)) + 1] {
            let enough = enough_txn_ops(ops);
            assert!(capacity(list_max(enough)) >= ops, "{ops}");
            assert!(capacity(list_max(enough - 1)) < ops, "{ops}");
        }
    }

    #[test]
    fn every_count_that_fits_is_carried_whole_and_in_order() {
        for limit in 1..=9 {
            let most = capacity(limit);
            for count in 0..=most {
                let ops: Vec<usize> = (0..count).collect();
                let list = nest(ops.clone(), limit).unwrap();
                assert!(fits(&list, limit), "{count} ops, limit {limit}: {list:?}");
                assert_eq!(flat(&list), ops);
            }
            assert_eq!(nest(vec![0; most + 1], limit), None);
        }
        let ops: Vec<u32> = (0..5000).collect();
        let list = nest(ops.clone(), 127).unwrap();
        assert!(fits(&list, 127));
        assert_eq!(flat(&list), ops);
    }
}
