//! Encodes guarded transactions as etcd `TxnRequest`s, for both the client API and ordered writes.
//! Pure.
//!
//! # Source
//! etcd `server/etcdserver/v3_server.go`, `processInternalRaftRequestOnce`: the whole raft entry,
//! including the user name, counts against `--max-request-bytes`.

use bytes::Bytes;
use etcd_syncer_base::etcd::pb::etcdpb::compare::TargetUnion;
use etcd_syncer_base::etcd::pb::etcdpb::request_op::Request;
use etcd_syncer_base::etcd::pb::etcdpb::{
    Compare, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest,
};
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_model::pipeline::plan::{Nested, Put, Write};
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_model::pipeline::resolve::Value;
use prost::Message as _;

use super::{Guard, Transaction};

/// Allows for the request header with the user name, and for numbers that grow.
const MARGIN_BYTES: usize = 1 << 10;

pub(super) const TXN: &str = "/etcdserverpb.KV/Txn";

/// etcd's `CompareResult`.
const LESS: i32 = 2;

/// The request for the first transaction of a chain. `scope` lists the ranges that
/// [`Guard::EmptyScope`] requires to be empty.
pub(super) fn txn(transaction: &Transaction, scope: &[KeyRange]) -> TxnRequest {
    let key = &transaction.checkpoint_key;
    let mut success = operations(key, &transaction.checkpoint, &transaction.writes);
    if let Guard::SeparatePromotion(_) = transaction.guard {
        let separate = KeyRange::single(&promotion_key(key));
        success.push(write_op(&Write::Delete(separate)));
    }
    TxnRequest { compare: guard(transaction, scope), success, failure: Vec::new() }
}

/// The requests for the links of a chain.
pub(super) fn links(transaction: &Transaction) -> impl ExactSizeIterator<Item = TxnRequest> {
    let key = &transaction.checkpoint_key;
    let mut before = &transaction.checkpoint;
    transaction.links.iter().map(move |link| {
        let before = std::mem::replace(&mut before, &link.checkpoint);
        TxnRequest {
            compare: vec![equal(key, TargetUnion::Value(before.clone()))],
            success: operations(key, &link.checkpoint, &link.writes),
            failure: Vec::new(),
        }
    })
}

/// An empty put of `key`, guarded by the mod revision in `record`. It has no effect once `key` was
/// written at revision `to` or later, so delayed or duplicated copies cannot overshoot.
pub(super) fn padding(key: &Bytes, record: Option<&(Bytes, i64)>, to: i64) -> TxnRequest {
    let holds = record.map(|(key, at)| equal(key, TargetUnion::ModRevision(*at)));
    let is_short = Compare { result: LESS, ..equal(key, TargetUnion::ModRevision(to)) };
    TxnRequest {
        compare: holds.into_iter().chain([is_short]).collect(),
        success: operations(key, &Bytes::new(), &[]),
        failure: Vec::new(),
    }
}

pub(super) fn put(key: &Bytes, value: &Bytes) -> TxnRequest {
    TxnRequest { success: operations(key, value, &[]), ..TxnRequest::default() }
}

/// Puts the present value of each key that has this mod revision, and no lease.
pub(super) fn puts_if_unchanged(keys: &[(Bytes, i64)]) -> TxnRequest {
    let puts = keys.iter().map(|(key, modified)| {
        let compare = [TargetUnion::ModRevision(*modified), TargetUnion::Lease(0)];
        let put = PutRequest { key: key.clone(), ignore_value: true, ..PutRequest::default() };
        of(Request::RequestTxn(TxnRequest {
            compare: compare.map(|to| equal(key, to)).into(),
            success: vec![of(Request::RequestPut(put))],
            failure: Vec::new(),
        }))
    });
    TxnRequest { success: puts.collect(), ..TxnRequest::default() }
}

/// A transaction that succeeds and creates a raft entry, but no revision.
pub(super) fn no_op() -> TxnRequest {
    let inner = unexecuted_put(&Bytes::from_static(b"-"));
    TxnRequest { success: vec![of(Request::RequestTxn(inner))], ..TxnRequest::default() }
}

/// A put whose condition never holds. etcd still sends it through raft, and checks its permission
/// and the quota.
pub(super) fn unexecuted_put(key: &Bytes) -> TxnRequest {
    let never = Compare { result: LESS, ..equal(key, TargetUnion::Version(0)) };
    TxnRequest {
        compare: vec![never],
        success: operations(key, &Bytes::new(), &[]),
        failure: Vec::new(),
    }
}

/// A write that may depend on the state of its key.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Conditional {
    pub(super) write: Write,
    /// The mod revision that the key must have, if any; 0 means that the key is absent.
    pub(super) modified: Option<i64>,
}

/// The request with `ops` in place of its `writes`, which follow the write of the record.
pub(super) fn with_conditions(
    mut request: TxnRequest,
    writes: &[Nested<Write>],
    ops: &[Nested<Conditional>],
) -> TxnRequest {
    request.success.drain(1..=writes.len());
    request.success.extend(ops.iter().map(conditional));
    request
}

fn conditional(nested: &Nested<Conditional>) -> RequestOp {
    let (compare, success) = match nested {
        Nested::Txn(inner) => (Vec::new(), inner.iter().map(conditional).collect()),
        Nested::Op(Conditional { write, modified }) => {
            let op = write_op(write);
            let Some(modified) = modified else {
                return op;
            };
            let unchanged = equal(write.first_key(), TargetUnion::ModRevision(*modified));
            (vec![unchanged], vec![op])
        }
    };
    of(Request::RequestTxn(TxnRequest { compare, success, failure: Vec::new() }))
}

/// A `--max-request-bytes` that admits the request, rounded up to whole KiB.
pub(super) fn enough_bytes(request: &TxnRequest) -> usize {
    (request.encoded_len() + MARGIN_BYTES).next_multiple_of(1 << 10)
}

fn guard(transaction: &Transaction, scope: &[KeyRange]) -> Vec<Compare> {
    let key = &transaction.checkpoint_key;
    let absent = |key: &Bytes| equal(key, TargetUnion::Version(0));
    let no_record = || [key, &promotion_key(key)].map(absent);
    // etcd applies a range comparison to every key in the range. Existing keys have a version above
    // 0, so this holds only if the range is empty.
    let empty =
        |range: &KeyRange| Compare { range_end: range.request_end(), ..absent(range.start()) };
    match transaction.guard {
        Guard::WrittenAt(at) => {
            let value = transaction.replaces.clone().map(TargetUnion::Value);
            let revision = (!transaction.is_link).then_some(TargetUnion::ModRevision(at));
            revision.into_iter().chain(value).map(|expected| equal(key, expected)).collect()
        }
        Guard::SeparatePromotion(at) => {
            vec![equal(&promotion_key(key), TargetUnion::ModRevision(at))]
        }
        Guard::NoRecord => no_record().into(),
        Guard::EmptyScope => no_record().into_iter().chain(scope.iter().map(empty)).collect(),
        Guard::NoKey => vec![empty(&KeyRange::from(Bytes::from_static(b"\0")))],
    }
}

pub(crate) fn promotion_key(checkpoint: &Bytes) -> Bytes {
    reserved::promotion_key(reserved::stream_of(checkpoint).unwrap_or_default())
}

fn equal(key: &Bytes, to: TargetUnion) -> Compare {
    Compare {
        // etcd's `CompareTarget`.
        target: match to {
            TargetUnion::Version(_) => 0,
            TargetUnion::CreateRevision(_) => 1,
            TargetUnion::ModRevision(_) => 2,
            TargetUnion::Value(_) => 3,
            TargetUnion::Lease(_) => 4,
        },
        key: key.clone(),
        target_union: Some(to),
        ..Compare::default()
    }
}

fn operations(key: &Bytes, record: &Bytes, writes: &[Nested<Write>]) -> Vec<RequestOp> {
    let record = write_op(&Write::put(key.clone(), record.clone()));
    std::iter::once(record).chain(writes.iter().map(operation)).collect()
}

fn of(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

fn operation(nested: &Nested<Write>) -> RequestOp {
    match nested {
        Nested::Op(write) => write_op(write),
        Nested::Txn(inner) => of(Request::RequestTxn(TxnRequest {
            success: inner.iter().map(operation).collect(),
            ..TxnRequest::default()
        })),
    }
}

fn write_op(write: &Write) -> RequestOp {
    of(match write {
        Write::Put(Put { key, value, lease }) => Request::RequestPut(PutRequest {
            key: key.clone(),
            value: match value {
                Value::Given(value) => value.clone(),
                Value::Kept => Bytes::new(),
            },
            lease: lease.0,
            ignore_value: *value == Value::Kept,
            ..PutRequest::default()
        }),
        Write::Delete(range) => Request::RequestDeleteRange(DeleteRangeRequest {
            key: range.start().clone(),
            range_end: range.request_end(),
            ..DeleteRangeRequest::default()
        }),
    })
}
