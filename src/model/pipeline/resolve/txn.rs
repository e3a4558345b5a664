//! etcd's apply rules for a Txn. Plain puts and deletes use them too.
//!
//! 1. All compares, including nested ones, are evaluated against the state before the entry. They
//!    select the requests that run.
//! 2. The selected requests are checked, also against the state before the entry. If one fails, the
//!    whole Txn has no effect. Branches that are not taken are not checked.
//! 3. The requests run in order, depth first, and each sees the earlier writes. Together they
//!    create at most one revision.
//!
//! # Source
//! etcd `server/etcdserver/apply.go`, `Txn`; `server/etcdserver/txn/txn.go` from 3.6.

use std::collections::BTreeSet;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::LeaseId;
use etcd_syncer_base::etcd::pb::etcdpb::request_op::Request;
use etcd_syncer_base::etcd::pb::etcdpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest,
};
use etcd_syncer_base::etcd::range::KeyRange;

use super::compare::{self, Verdict};
use super::effect::Effect;
use super::error::NoEffect::{self, Because, Needs, Problem};
use super::error::ResolveProblem;
use super::mvcc_writes::EntryWriter;
use super::state::PrimaryState;
use super::values::Values;
use super::version_rules::Rules;
use super::way::Applier;

/// One request that a Txn runs. A plain put or delete is the only step of its entry.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step<'a> {
    Put(&'a PutRequest),
    Delete(&'a DeleteRangeRequest),
    Range { request: &'a RangeRequest, is_nested: bool },
}

/// Evaluates the compares against the state before the entry, and returns the requests of the
/// selected branches in execution order.
pub(super) fn plan<'a>(
    state: &PrimaryState,
    values: &Values,
    txn: &'a TxnRequest,
) -> Result<Vec<Step<'a>>, NoEffect> {
    reject_unset_requests(txn)?;
    let mut steps = Vec::new();
    let mut needed = BTreeSet::new();
    select_branches(state, values, txn, Level::Top, &mut steps, &mut needed)?;
    if needed.is_empty() { Ok(steps) } else { Err(Needs(needed)) }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Level {
    Top,
    Nested,
}

fn select_branches<'a>(
    state: &PrimaryState,
    values: &Values,
    txn: &'a TxnRequest,
    level: Level,
    steps: &mut Vec<Step<'a>>,
    needed: &mut BTreeSet<Bytes>,
) -> Result<(), ResolveProblem> {
    let chosen = match compare::decide_all(state, values, &txn.compare)? {
        Verdict::Holds => &txn.success,
        Verdict::Fails => &txn.failure,
        Verdict::Needs(keys) => {
            needed.extend(keys);
            return Ok(());
        }
    };
    for op in chosen {
        match &op.request {
            Some(Request::RequestPut(put)) => steps.push(Step::Put(put)),
            Some(Request::RequestDeleteRange(delete)) => steps.push(Step::Delete(delete)),
            Some(Request::RequestRange(request)) => {
                steps.push(Step::Range { request, is_nested: level == Level::Nested })
            }
            Some(Request::RequestTxn(inner)) => {
                select_branches(state, values, inner, Level::Nested, steps, needed)?;
            }
            None => return Err(UNSET),
        }
    }
    Ok(())
}

/// Fails if any request is unset. Checks both branches at every level, because members crash before
/// they select a branch.
fn reject_unset_requests(txn: &TxnRequest) -> Result<(), ResolveProblem> {
    for op in txn.success.iter().chain(&txn.failure) {
        match &op.request {
            Some(Request::RequestTxn(inner)) => reject_unset_requests(inner)?,
            Some(
                Request::RequestPut(_) | Request::RequestDeleteRange(_) | Request::RequestRange(_),
            ) => {}
            None => return Err(UNSET),
        }
    }
    Ok(())
}

/// Checks and runs the steps. If a member with this view rejects one step, none has any effect.
pub(super) fn run(
    state: &PrimaryState,
    rules: &Rules,
    steps: &[Step<'_>],
    view: Applier,
) -> Result<Effect, NoEffect> {
    for step in steps {
        match step {
            Step::Put(put) => check_put(state, put)?,
            Step::Delete(_) => {}
            Step::Range { is_nested: false, .. } if view == Applier::Others => {}
            Step::Range { request, .. } => check_range(state, request)?,
        }
    }
    let mut writer = EntryWriter::new(state)?;
    for step in steps {
        match step {
            Step::Put(put) => writer.put(put)?,
            Step::Delete(delete) => {
                if let Some(range) = KeyRange::of_request(&delete.key, &delete.range_end) {
                    writer.delete(range);
                }
            }
            Step::Range { request, is_nested: true }
                if rules.undefined_sort_crashes && is_unsortable(request) =>
            {
                return Err(Problem(UNSORTABLE));
            }
            Step::Range { .. } => {}
        }
    }
    let write = writer.finish().ok_or(Because("no key changes"))?;
    Ok(Effect::Write(write))
}

/// etcd rejects a put whose lease does not exist, or that has `ignore_value` or `ignore_lease` for
/// a missing key. It checks the state before the entry, so an earlier put in the same Txn does not
/// help.
///
/// # Source
/// etcd `server/etcdserver/apply.go`, `checkRequestPut`; `server/etcdserver/txn/put.go` in 3.7.
fn check_put(state: &PrimaryState, put: &PutRequest) -> Result<(), NoEffect> {
    let lease = LeaseId(put.lease);
    if lease != LeaseId(0) && state.lease(lease).is_none() {
        return Err(Because("lease not found"));
    }
    if (put.ignore_value || put.ignore_lease) && state.key(&put.key).is_none() {
        return Err(Because("key not found"));
    }
    Ok(())
}

/// A Range at a future or compacted revision fails the whole Txn, including its writes. Revision 0
/// means the current one. Revision -1 passes only until the first compaction.
fn check_range(state: &PrimaryState, range: &RangeRequest) -> Result<(), NoEffect> {
    if range.revision == 0 {
        return Ok(());
    }
    if range.revision > state.position.revision.0 {
        return Err(Because("range at a future revision"));
    }
    if range.revision < state.position.compact_revision.0 {
        return Err(Because("range at a compacted revision"));
    }
    Ok(())
}

/// True if the sort target is undefined, regardless of the sort order.
fn is_unsortable(range: &RangeRequest) -> bool {
    !(0..=SORT_TARGET_LAST).contains(&range.sort_target)
}

const SORT_TARGET_LAST: i32 = 4;

const UNSET: ResolveProblem = ResolveProblem::Poison("a transaction contains an empty request");
const UNSORTABLE: ResolveProblem =
    ResolveProblem::Poison("a nested transaction contains a range with an undefined sort target");
