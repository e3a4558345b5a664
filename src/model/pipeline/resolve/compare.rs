//! etcd's rules for the compares of a Txn, which are evaluated against the state before the entry.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use bytes::Bytes;
use etcd_syncer_base::etcd::pb::etcdpb::Compare;
use etcd_syncer_base::etcd::pb::etcdpb::compare::TargetUnion;
use etcd_syncer_base::etcd::range::KeyRange;

use super::digest::Digest;
use super::error::{DisplayKey, ResolveProblem};
use super::state::{KeyMeta, PrimaryState};
use super::values::Values;

/// The result of one compare or of a list of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Holds,
    Fails,
    /// The result depends on the values of these keys.
    Needs(BTreeSet<Bytes>),
}

/// A list of compares succeeds if all of them do. An empty list succeeds.
///
/// # Source
/// etcd `server/etcdserver/apply.go`, `applyCompare` and `compareKV`, 3.4 to 3.7.
pub(super) fn decide_all(
    state: &PrimaryState,
    values: &Values,
    compares: &[Compare],
) -> Result<Verdict, ResolveProblem> {
    let mut needed = BTreeSet::new();
    for compare in compares {
        match decide(state, values, compare)? {
            Verdict::Holds => {}
            Verdict::Fails => return Ok(Verdict::Fails),
            Verdict::Needs(keys) => needed.extend(keys),
        }
    }
    Ok(if needed.is_empty() { Verdict::Holds } else { Verdict::Needs(needed) })
}

/// A compare on a range must be true for every key in it. If no key matches, a VALUE compare fails
/// whatever its operator, even NOT_EQUAL, and other targets are compared once with zero. Values are
/// ordered bytewise. An unknown target compares as equal.
fn decide(
    state: &PrimaryState,
    values: &Values,
    compare: &Compare,
) -> Result<Verdict, ResolveProblem> {
    let target = Target::of(state, compare);
    let range = KeyRange::of_request(&compare.key, &compare.range_end);
    let mut found = range.iter().flat_map(|range| state.keys_in(range)).peekable();
    if found.peek().is_none() {
        let holds = match target {
            Target::Value(_, _) => false,
            Target::Number(_, operand) => matches(compare.result, 0_i64.cmp(&operand)),
            Target::Unknown => matches(compare.result, Ordering::Equal),
        };
        return Ok(if holds { Verdict::Holds } else { Verdict::Fails });
    }
    let mut needed = BTreeSet::new();
    for (key, meta) in found {
        let holds = match target {
            Target::Value(_, digest) if digest == meta.digest => {
                matches(compare.result, Ordering::Equal)
            }
            Target::Value(operand, _) if needs_value(compare) => {
                match fetched(state, values, key, meta)? {
                    Some(value) => matches(compare.result, value.as_ref().cmp(operand)),
                    None => {
                        needed.insert(Bytes::copy_from_slice(key));
                        true
                    }
                }
            }
            Target::Value(_, _) => matches(compare.result, Ordering::Greater),
            Target::Number(of, operand) => matches(compare.result, of(meta).cmp(&operand)),
            Target::Unknown => matches(compare.result, Ordering::Equal),
        };
        if !holds {
            return Ok(Verdict::Fails);
        }
    }
    Ok(if needed.is_empty() { Verdict::Holds } else { Verdict::Needs(needed) })
}

/// True if digests cannot decide the compare, because it asks which of two values is greater.
pub(in crate::pipeline) fn needs_value(compare: &Compare) -> bool {
    compare.target == VALUE && [GREATER, LESS].contains(&compare.result)
}

/// The key's value, if it was fetched. Fails if it does not match the primary's digest.
fn fetched<'v>(
    state: &PrimaryState,
    values: &'v Values,
    key: &[u8],
    meta: &KeyMeta,
) -> Result<Option<&'v Bytes>, ResolveProblem> {
    match values.of(key) {
        None => Ok(None),
        Some(Some(value)) if state.digest_key().digest(value) == meta.digest => Ok(Some(value)),
        Some(_) => {
            Err(ResolveProblem::StandbyDiffers { key: DisplayKey(Bytes::copy_from_slice(key)) })
        }
    }
}

/// The field that a compare reads, with its operand. If the operand is missing or belongs to
/// another target, etcd uses zero or the empty value.
#[derive(Clone, Copy)]
enum Target<'a> {
    /// The accessor of a numeric field, which is 0 for a missing key, and the operand.
    Number(fn(&KeyMeta) -> i64, i64),
    Value(&'a [u8], Digest),
    Unknown,
}

impl<'a> Target<'a> {
    fn of(state: &PrimaryState, compare: &'a Compare) -> Self {
        let value = |value: &'a [u8]| Self::Value(value, state.digest_key().digest(value));
        let operand = compare.target_union.as_ref();
        match (compare.target, operand) {
            (0, Some(TargetUnion::Version(n))) => Self::Number(|key| key.version, *n),
            (0, _) => Self::Number(|key| key.version, 0),
            (1, Some(TargetUnion::CreateRevision(n))) => Self::Number(|key| key.created.0, *n),
            (1, _) => Self::Number(|key| key.created.0, 0),
            (2, Some(TargetUnion::ModRevision(n))) => Self::Number(|key| key.modified.0, *n),
            (2, _) => Self::Number(|key| key.modified.0, 0),
            (VALUE, Some(TargetUnion::Value(operand))) => value(operand),
            (VALUE, _) => value(&[]),
            (4, Some(TargetUnion::Lease(n))) => Self::Number(|key| key.lease.0, *n),
            (4, _) => Self::Number(|key| key.lease.0, 0),
            (_, _) => Self::Unknown,
        }
    }
}

/// Whether `order` satisfies `operator`. etcd treats an unknown operator as true.
fn matches(operator: i32, order: Ordering) -> bool {
    match operator {
        EQUAL => order.is_eq(),
        GREATER => order.is_gt(),
        LESS => order.is_lt(),
        NOT_EQUAL => order.is_ne(),
        _ => true,
    }
}

const VALUE: i32 = 3;

const EQUAL: i32 = 0;
const GREATER: i32 = 1;
const LESS: i32 = 2;
const NOT_EQUAL: i32 = 3;
