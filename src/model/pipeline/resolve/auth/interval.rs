//! Key ranges as etcd's permission check compares them: bytewise, except that the empty string
//! sorts after every key.
//!
//! # Source
//! etcd `server/auth/range_perm_cache.go`; `pkg/adt/interval_tree.go`.

use std::cmp::Ordering;

use bytes::Bytes;

use super::state::Permission;

/// A half-open interval, which may be inverted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Interval {
    pub(super) begin: Bytes,
    pub(super) end: Bytes,
}

impl Interval {
    /// Converts the `key` and `range_end` of a permission or a request.
    pub(super) fn of(key: &Bytes, range_end: &Bytes) -> Self {
        let end = match range_end.as_ref() {
            [] => [&key[..], &[0]].concat().into(),
            [0] => Bytes::new(),
            _ => range_end.clone(),
        };
        Self { begin: key.clone(), end }
    }

    pub(super) fn of_permission(permission: &Permission) -> Self {
        Self::of(&permission.key, &permission.range_end)
    }

    /// True if the interval is neither empty nor inverted.
    pub(super) fn is_regular(&self) -> bool {
        compare(&self.begin, &self.end).is_lt()
    }

    /// `Less` if the interval is left of `other`, `Greater` if it is right of it, and `Equal` if
    /// they overlap. Matches etcd's comparison even for inverted intervals.
    pub(super) fn position_relative_to(&self, other: &Self) -> Ordering {
        if compare(&self.begin, &other.begin).is_lt() && compare(&self.end, &other.begin).is_le() {
            return Ordering::Less;
        }
        if compare(&self.begin, &other.end).is_ge() {
            return Ordering::Greater;
        }
        Ordering::Equal
    }
}

pub(super) fn compare(left: &Bytes, right: &Bytes) -> Ordering {
    (left.is_empty(), left).cmp(&(right.is_empty(), right))
}

/// True if the union of `intervals` covers `wanted`; adjacent intervals join. None of them may be
/// empty or inverted.
pub(super) fn cover(intervals: &[Interval], wanted: &Interval) -> bool {
    let mut sorted: Vec<&Interval> = intervals.iter().collect();
    sorted.sort_by(|a, b| compare(&a.begin, &b.begin));
    let mut reached = &wanted.begin;
    for interval in sorted {
        if compare(&interval.begin, reached).is_gt() {
            break;
        }
        if compare(&interval.end, reached).is_gt() {
            reached = &interval.end;
        }
        if compare(reached, &wanted.end).is_ge() {
            return true;
        }
    }
    false
}
