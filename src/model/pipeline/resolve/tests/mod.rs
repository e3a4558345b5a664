//! Tests of the resolver, and their request builders. `keys_and_leases`, `auth` and `alarms` test
//! one apply rule at a time. `random`, `random_auth` and `exhaustive` compare the resolver with a
//! naive model of etcd on random histories and on all short ones. `ambiguous` covers an unknown
//! etcd version.

mod alarms;
mod ambiguous;
mod auth;
mod auth_model;
mod exhaustive;
mod fixture;
mod harness;
mod keys_and_leases;
mod model;
mod random;
mod random_auth;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{RaftIndex, Term};
use etcd_syncer_base::etcd::pb::etcdpb;
use etcd_syncer_base::etcd::pb::etcdpb::compare::TargetUnion;
use etcd_syncer_base::etcd::pb::etcdpb::request_op::Request;
use etcd_syncer_base::etcd::pb::etcdpb::{
    CompactionRequest, Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest,
    PutRequest, RangeRequest, RequestOp, TxnRequest,
};

use super::*;
use crate::pipeline::entry::{Header, Op, StrippedParts};

/// The range end that means "all keys from the start key".
const ALL: &[u8] = &[0];

fn settings() -> ResolverSettings {
    ResolverSettings {
        digest_key: DigestKey::new(&[7; 32]),
        lease_ttl_min: 2,
        rules: rules_of("3.5.33"),
        voters: 3,
    }
}

fn rules_of(version: &str) -> Rules {
    Rules::of(Version::parse(version).expect("is a version")).expect("is known")
}

fn entry(index: u64, op: Op) -> Entry {
    Entry {
        index: RaftIndex(index),
        term: Term(1),
        header: Header::default(),
        op,
        left_out: StrippedParts::default(),
        password_hash: None,
    }
}

fn put(key: &'static str, value: &'static str) -> PutRequest {
    PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() }
}

fn put_leased(key: &'static str, value: &'static str, lease: i64) -> PutRequest {
    PutRequest { lease, ..put(key, value) }
}

fn put_value_kept(key: &'static str, lease: i64) -> PutRequest {
    PutRequest { ignore_value: true, ..put_leased(key, "", lease) }
}

fn put_lease_kept(key: &'static str, value: &'static str) -> PutRequest {
    PutRequest { ignore_lease: true, ..put(key, value) }
}

fn delete(key: &'static str, end: impl Into<Bytes>) -> DeleteRangeRequest {
    DeleteRangeRequest { key: key.into(), range_end: end.into(), prev_kv: false }
}

fn range_at(revision: i64) -> RangeRequest {
    RangeRequest { key: "a".into(), revision, ..RangeRequest::default() }
}

fn grant(id: i64, ttl: i64) -> Op {
    Op::LeaseGrant(LeaseGrantRequest { ttl, id })
}

fn revoke(id: i64) -> Op {
    Op::LeaseRevoke(LeaseRevokeRequest { id })
}

fn compact(revision: i64) -> Op {
    Op::Compaction(CompactionRequest { revision, physical: false })
}

fn compare(result: i32, target: i32, key: &'static str, operand: TargetUnion) -> Compare {
    Compare {
        result,
        target,
        key: key.into(),
        target_union: Some(operand),
        range_end: Bytes::new(),
    }
}

fn op(request: impl IntoRequest) -> RequestOp {
    RequestOp { request: Some(request.into_request()) }
}

fn txn(compare: Vec<Compare>, success: Vec<RequestOp>, failure: Vec<RequestOp>) -> TxnRequest {
    TxnRequest { compare, success, failure }
}

/// A request that can be an operation of a transaction.
trait IntoRequest {
    fn into_request(self) -> Request;
}

impl IntoRequest for PutRequest {
    fn into_request(self) -> Request {
        Request::RequestPut(self)
    }
}

impl IntoRequest for DeleteRangeRequest {
    fn into_request(self) -> Request {
        Request::RequestDeleteRange(self)
    }
}

impl IntoRequest for RangeRequest {
    fn into_request(self) -> Request {
        Request::RequestRange(self)
    }
}

impl IntoRequest for TxnRequest {
    fn into_request(self) -> Request {
        Request::RequestTxn(self)
    }
}
