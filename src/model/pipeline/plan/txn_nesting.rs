//! Nests the operations of one transaction so that every list stays within the standby's
//! `--max-txn-ops`. The replica uses it for its transactions. Pure.
//!
//! etcd applies the limit to each list: if a transaction's longest list has `n` operations, each
//! transaction nested in it gets a limit of `limit - n`. With nesting, one atomic transaction can
//! therefore contain thousands of operations.
//!
//! # Source
//! etcd `server/etcdserver/api/v3rpc/key.go`, `checkTxnRequest` (3.4 to 3.7).

/// An element of a transaction's list: an operation or a nested transaction.
#[derive(Clone, Debug, PartialEq)]
pub enum Nested<T> {
    Op(T),
    /// A transaction without compares, which runs all of its elements.
    Txn(Vec<Nested<T>>),
}

/// The maximum list length for a batch under this `--max-txn-ops`. Three slots are reserved for the
/// checkpoint, the journal and one more ledger write.
pub fn list_max(txn_ops_max: usize) -> usize {
    txn_ops_max.saturating_sub(3)
}

/// The maximum nesting depth. Three levels fit 950,000 operations at the default limit.
const DEPTH_MAX: usize = 3;

/// The number of operations that fit, with nesting, under a limit of `list_max`.
pub fn capacity(list_max: usize) -> usize {
    capacity_at(list_max, DEPTH_MAX)
}

/// The smallest `--max-txn-ops` with which `ops` operations fit in one transaction.
pub fn enough_txn_ops(ops: usize) -> usize {
    let mut limits = 1..;
    let enough = limits.find(|limit| capacity(list_max(*limit)) >= ops);
    enough.unwrap_or(usize::MAX)
}

/// Each list reduces the limit below it by its own length, so equal lengths maximize the capacity.
fn capacity_at(list_max: usize, depth: usize) -> usize {
    let levels = 1..=(depth + 1).min(list_max);
    let products = levels.map(|levels| {
        let length = list_max / levels;
        let longer = list_max % levels;
        let lengths = (0..levels).map(|level| length + usize::from(level < longer));
        lengths.product()
    });
    products.max().unwrap_or(0)
}

/// Nests `ops` so that every list is within its limit. Returns `None` if they do not fit.
pub fn nest<T>(ops: Vec<T>, list_max: usize) -> Option<Vec<Nested<T>>> {
    (0..=DEPTH_MAX).find(|depth| capacity_at(list_max, *depth) >= ops.len()).map(|depth| {
        let mut rest = ops.into_iter();
        fill(&mut rest, list_max, depth)
    })
}

/// Takes as many operations as fit in a list of `list_max` elements with `depth` levels below it.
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

    /// A reimplementation of etcd's check.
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
        assert_eq!(nest(vec![1, 2], 2), Some(vec![Nested::Op(1), Nested::Op(2)]));
        assert_eq!(nest(Vec::<u8>::new(), 2), Some(vec![]));
    }

    #[test]
    fn known_capacities_at_the_default_limit() {
        assert_eq!(capacity_at(128, 1), 64 * 64);
        assert_eq!(capacity(list_max(128)), 32 * 31 * 31 * 31);
        assert_eq!(capacity(4_096), 1 << 40);
    }

    #[test]
    fn suggested_limit_is_the_smallest_that_suffices() {
        for ops in [1, 2, 27, 100, 5_000, 75_000, capacity(list_max(128)) + 1] {
            let enough = enough_txn_ops(ops);
            assert!(capacity(list_max(enough)) >= ops, "{ops}");
            assert!(capacity(list_max(enough - 1)) < ops, "{ops}");
        }
    }

    #[test]
    fn nesting_keeps_all_operations_in_order() {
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
