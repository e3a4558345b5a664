//! Whether a compare of a Txn holds, against the state before the entry.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use bytes::Bytes;

use super::digest::{Digest, Values};
use super::error::{ResolveProblem, ShownKey};
use super::state::{KeyMeta, PrimaryState};
use crate::etcd::pb::etcdpb::Compare;
use crate::etcd::pb::etcdpb::compare::TargetUnion;
use crate::etcd::range::KeyRange;

/// The result of a compare, or of several together, as far as it is known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Holds,
    Fails,
    /// That depends on the values of these keys.
    Needs(BTreeSet<Bytes>),
}

/// Decides all `compares` together; all must hold, none at all hold.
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
    Ok(if needed.is_empty() {
        Verdict::Holds
    } else {
        Verdict::Needs(needed)
    })
}

fn decide(
    state: &PrimaryState,
    values: &Values,
    compare: &Compare,
) -> Result<Verdict, ResolveProblem> {
    let target = Target::of(state, compare);
    let range = KeyRange::of_request(&compare.key, &compare.range_end);
    let mut found = range
        .iter()
        .flat_map(|range| state.keys_in(range))
        .peekable();
    if found.peek().is_none() {
        let holds = match target {
            Target::Value(_, _) => false,
            Target::Number(_, operand) => matches(compare.result, 0_i64.cmp(&operand)),
            Target::Unknown => matches(compare.result, Ordering::Equal),
        };
        return Ok(if holds {
            Verdict::Holds
        } else {
            Verdict::Fails
        });
    }
    let mut needed = BTreeSet::new();
    for (key, meta) in found {
        let holds = match target {
            Target::Value(_, digest) if digest == meta.digest => {
                matches(compare.result, Ordering::Equal)
            }
            // The values differ. Which is greater matters only to these two.
            Target::Value(operand, _) if [GREATER, LESS].contains(&compare.result) => {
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
    Ok(if needed.is_empty() {
        Verdict::Holds
    } else {
        Verdict::Needs(needed)
    })
}

/// The key's value, if it was fetched.
fn fetched<'v>(
    state: &PrimaryState,
    values: &'v Values,
    key: &[u8],
    meta: &KeyMeta,
) -> Result<Option<&'v Bytes>, ResolveProblem> {
    match values.of(key) {
        None => Ok(None),
        Some(Some(value)) if state.digest_key().digest(value) == meta.digest => Ok(Some(value)),
        Some(_) => Err(ResolveProblem::StandbyDiffers {
            key: ShownKey(Bytes::copy_from_slice(key)),
        }),
    }
}

/// The field that a compare reads, with its operand; an operand of another target counts as none,
/// which is zero or no bytes.
#[derive(Clone, Copy)]
enum Target<'a> {
    /// A field of the key, which is 0 for a missing key, and the operand.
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
            (3, Some(TargetUnion::Value(operand))) => value(operand),
            (3, _) => value(&[]),
            (4, Some(TargetUnion::Lease(n))) => Self::Number(|key| key.lease.0, *n),
            (4, _) => Self::Number(|key| key.lease.0, 0),
            (_, _) => Self::Unknown,
        }
    }
}

/// Whether `operator` is satisfied by `order`; an unknown operator always is.
fn matches(operator: i32, order: Ordering) -> bool {
    match operator {
        EQUAL => order.is_eq(),
        GREATER => order.is_gt(),
        LESS => order.is_lt(),
        NOT_EQUAL => order.is_ne(),
        _ => true,
    }
}

const EQUAL: i32 = 0;
const GREATER: i32 = 1;
const LESS: i32 = 2;
const NOT_EQUAL: i32 = 3;
