//! The keys of the fake cluster, with their history: ranges, transactions and compaction.

use std::collections::BTreeMap;

use bytes::Bytes;
use etcd_client::proto::{
    PbDeleteResponse, PbKeyValue, PbPutResponse, PbRangeResponse, PbResponseOp, PbTxnOpResponse,
    PbTxnResponse,
};
use etcd_syncer_base::etcd::pb::etcdpb::compare::TargetUnion;
use etcd_syncer_base::etcd::pb::etcdpb::request_op::Request;
use etcd_syncer_base::etcd::pb::etcdpb::{Compare, PutRequest, RangeRequest, TxnRequest};
use etcd_syncer_base::etcd::range::KeyRange;
use tonic::Status;

/// etcd's default `--max-txn-ops`.
const TXN_OPS_MAX: usize = 128;

pub type Keys = BTreeMap<Vec<u8>, PbKeyValue>;

#[derive(Clone)]
pub struct Store {
    pub revision: i64,
    pub compacted: i64,
    pub keys: Keys,
    /// Every change in order, compacted or not. A deletion has version 0.
    pub changes: Vec<PbKeyValue>,
}

/// The branches that a transaction takes. etcd evaluates all comparisons before the first write.
struct Branch<'a> {
    succeeded: bool,
    operations: Vec<(&'a Request, Option<Branch<'a>>)>,
}

fn in_range<'a>(keys: &'a Keys, key: &Bytes, end: &Bytes) -> Vec<&'a PbKeyValue> {
    let Some(range) = KeyRange::of_request(key, end) else {
        return Vec::new();
    };
    let found = keys.range::<[u8], _>(range.bounds());
    found.map(|(_, stored)| stored).collect()
}

/// The operations of both branches.
fn operations(txn: &TxnRequest) -> impl Iterator<Item = &Request> {
    let both = txn.success.iter().chain(&txn.failure);
    both.filter_map(|operation| operation.request.as_ref())
}

pub(super) fn is_read_only(txn: &TxnRequest) -> bool {
    operations(txn).all(|operation| matches!(operation, Request::RequestRange(_)))
}

pub(super) fn has_put(txn: &TxnRequest) -> bool {
    operations(txn).any(|operation| match operation {
        Request::RequestPut(_) => true,
        Request::RequestTxn(nested) => has_put(nested),
        Request::RequestRange(_) | Request::RequestDeleteRange(_) => false,
    })
}

pub(super) fn check_size(txn: &TxnRequest) -> Result<(), Status> {
    fn fits(txn: &TxnRequest, limit: usize) -> bool {
        let longest = txn.compare.len().max(txn.success.len());
        limit.checked_sub(longest.max(txn.failure.len())).is_some_and(|left| {
            operations(txn).all(|operation| match operation {
                Request::RequestTxn(nested) => fits(nested, left),
                _ => true,
            })
        })
    }
    let error = || Status::invalid_argument("etcdserver: too many operations in txn request");
    fits(txn, TXN_OPS_MAX).then_some(()).ok_or_else(error)
}

pub(super) fn lease_not_found() -> Status {
    Status::not_found("etcdserver: requested lease not found")
}

impl Store {
    pub(super) fn new() -> Self {
        Self { revision: 1, compacted: -1, keys: Keys::new(), changes: Vec::new() }
    }

    /// The keys at a revision, even a compacted one.
    pub fn keys_at(&self, revision: i64) -> Keys {
        let mut keys = Keys::new();
        for change in self.changes.iter() {
            match change.version {
                _ if change.mod_revision > revision => break,
                0 => keys.remove(&change.key),
                _ => keys.insert(change.key.clone(), change.clone()),
            };
        }
        keys
    }

    /// Fails for a revision in the future or below `lowest`.
    fn check_revision(&self, revision: i64, lowest: i64) -> Result<(), Status> {
        let why = match revision {
            _ if revision > self.revision => "required revision is a future revision",
            _ if revision < lowest => "required revision has been compacted",
            _ => return Ok(()),
        };
        Err(Status::out_of_range(format!("etcdserver: mvcc: {why}")))
    }

    pub(super) fn compact(&mut self, revision: i64) -> Result<(), Status> {
        self.check_revision(revision, self.compacted + 1)?;
        self.compacted = revision;
        Ok(())
    }

    pub(super) fn range(&self, request: &RangeRequest) -> Result<PbRangeResponse, Status> {
        let unsupported = [request.min_create_revision, request.max_create_revision];
        assert_eq!((request.sort_target, unsupported), (0, [0, 0]), "{request:?}");
        let mut past = None;
        if request.revision > 0 && request.revision != self.revision {
            self.check_revision(request.revision, self.compacted)?;
            past = Some(self.keys_at(request.revision));
        }
        let keys = past.as_ref().unwrap_or(&self.keys);
        let mut found = in_range(keys, &request.key, &request.range_end);
        let count = found.len() as i64;
        let highest = request.max_mod_revision;
        found.retain(|stored| {
            stored.mod_revision >= request.min_mod_revision && !request.count_only
        });
        found.retain(|stored| highest == 0 || stored.mod_revision <= highest);
        if request.sort_order == etcd_client::SortOrder::Descend as i32 {
            found.reverse();
        }
        let more = request.limit > 0 && found.len() as i64 > request.limit;
        if more {
            found.truncate(request.limit.unsigned_abs() as usize);
        }
        let mut kvs: Vec<PbKeyValue> = found.into_iter().cloned().collect();
        if request.keys_only {
            kvs.iter_mut().for_each(|stored| stored.value.clear());
        }
        Ok(PbRangeResponse { header: None, kvs, more, count })
    }

    /// Applies a transaction as one revision.
    pub(super) fn txn(
        &mut self,
        txn: &TxnRequest,
        has_lease: &dyn Fn(i64) -> bool,
    ) -> Result<PbTxnResponse, Status> {
        let branch = self.choose(txn, has_lease)?;
        let response = self.apply(&branch);
        self.commit();
        response
    }

    /// Deletes a lease's keys in one revision.
    pub(super) fn delete_leased(&mut self, lease: i64) {
        for key in self.leased(lease) {
            self.delete(key);
        }
        self.commit();
    }

    pub(super) fn leased(&self, lease: i64) -> Vec<Vec<u8>> {
        let leased = self.keys.values().filter(|stored| stored.lease == lease);
        leased.map(|stored| stored.key.clone()).collect()
    }

    fn commit(&mut self) {
        self.revision = self.changes.last().map_or(1, |change| change.mod_revision);
    }

    fn choose<'a>(
        &self,
        txn: &'a TxnRequest,
        has_lease: &dyn Fn(i64) -> bool,
    ) -> Result<Branch<'a>, Status> {
        let succeeded = txn.compare.iter().all(|compare| self.holds(compare));
        let chosen = if succeeded { &txn.success } else { &txn.failure };
        let mut operations = Vec::new();
        for operation in chosen.iter().filter_map(|operation| operation.request.as_ref()) {
            let nested = match operation {
                Request::RequestTxn(nested) => Some(self.choose(nested, has_lease)?),
                Request::RequestPut(put) if put.lease != 0 && !has_lease(put.lease) => {
                    return Err(lease_not_found());
                }
                Request::RequestPut(put)
                    if put.ignore_value && !self.keys.contains_key(&*put.key) =>
                {
                    return Err(Status::invalid_argument("etcdserver: key not found"));
                }
                _ => None,
            };
            operations.push((operation, nested));
        }
        Ok(Branch { succeeded, operations })
    }

    fn holds(&self, compare: &Compare) -> bool {
        let absent = PbKeyValue::default();
        let mut found = in_range(&self.keys, &compare.key, &compare.range_end);
        if found.is_empty() {
            if matches!(compare.target_union, Some(TargetUnion::Value(_))) {
                return false;
            }
            found.push(&absent);
        }
        found.into_iter().all(|stored| {
            let order = match compare.target_union.as_ref().expect("a target") {
                TargetUnion::Version(it) => stored.version.cmp(it),
                TargetUnion::CreateRevision(it) => stored.create_revision.cmp(it),
                TargetUnion::ModRevision(it) => stored.mod_revision.cmp(it),
                TargetUnion::Value(it) => stored.value[..].cmp(it),
                TargetUnion::Lease(it) => stored.lease.cmp(it),
            };
            let results = [order.is_eq(), order.is_gt(), order.is_lt(), order.is_ne()];
            results[compare.result.unsigned_abs() as usize]
        })
    }

    fn apply(&mut self, branch: &Branch) -> Result<PbTxnResponse, Status> {
        let mut responses = Vec::new();
        for (operation, nested) in &branch.operations {
            let response = Some(match operation {
                Request::RequestRange(range) => PbTxnOpResponse::ResponseRange(self.range(range)?),
                Request::RequestPut(put) => {
                    self.put(put);
                    PbTxnOpResponse::ResponsePut(PbPutResponse::default())
                }
                Request::RequestDeleteRange(range) => {
                    let found = in_range(&self.keys, &range.key, &range.range_end);
                    let found: Vec<_> = found.iter().map(|stored| stored.key.clone()).collect();
                    let deleted = found.len() as i64;
                    found.into_iter().for_each(|key| self.delete(key));
                    PbTxnOpResponse::ResponseDeleteRange(PbDeleteResponse {
                        deleted,
                        ..PbDeleteResponse::default()
                    })
                }
                Request::RequestTxn(_) => {
                    PbTxnOpResponse::ResponseTxn(self.apply(nested.as_ref().expect("a branch"))?)
                }
            });
            responses.push(PbResponseOp { response });
        }
        Ok(PbTxnResponse { header: None, succeeded: branch.succeeded, responses })
    }

    fn put(&mut self, put: &PutRequest) {
        assert!(!put.ignore_lease && !put.prev_kv, "{put:?}");
        let revision = self.revision + 1;
        let stored = self.keys.entry(put.key.to_vec());
        let stored = stored.or_insert_with(|| PbKeyValue {
            key: put.key.to_vec(),
            create_revision: revision,
            ..PbKeyValue::default()
        });
        (stored.mod_revision, stored.lease) = (revision, put.lease);
        stored.version += 1;
        if !put.ignore_value {
            stored.value = put.value.to_vec();
        }
        self.changes.push(stored.clone());
    }

    fn delete(&mut self, key: Vec<u8>) {
        self.keys.remove(&key);
        self.changes.push(PbKeyValue {
            key,
            mod_revision: self.revision + 1,
            ..PbKeyValue::default()
        });
    }
}
