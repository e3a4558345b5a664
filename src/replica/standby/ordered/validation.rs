//! Decides whether a transaction is safe to propose through the peer port. Pure.
//!
//! The peer port bypasses the client API's validation, and a malformed entry makes every member
//! panic, again at each restart. So a transaction joins a group only if the client API would
//! certainly accept it. Any other transaction goes through the client API, which validates it.
//!
//! No call reports `--max-request-bytes` or `--max-txn-ops`. The largest request that the client
//! API has accepted serves as a lower bound for each.
//!
//! # Source
//! etcd `server/etcdserver/api/v3rpc/key.go`: `checkTxnRequest`, `checkIntervals`.

use bytes::Bytes;
use etcd_syncer_base::etcd::pb::etcdpb::request_op::Request;
use etcd_syncer_base::etcd::pb::etcdpb::{DeleteRangeRequest, TxnRequest};
use prost::Message as _;

/// Lower bounds on the standby's request limits.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Limits {
    bytes: usize,
    txn_ops: usize,
}

impl Limits {
    /// Records a request that the client API accepted, whether or not its guard held.
    pub(super) fn note_accepted(&mut self, txn: &TxnRequest) {
        self.bytes = self.bytes.max(txn.encoded_len());
        self.txn_ops = self.txn_ops.max(txn_ops(txn));
    }

    pub(super) fn admit(&self, txn: &TxnRequest) -> bool {
        txn.encoded_len() <= self.bytes && txn_ops(txn) <= self.txn_ops && is_valid(txn)
    }
}

/// The smallest `--max-txn-ops` that admits the transaction. etcd gives a nested transaction the
/// limit minus the longest list of its parent.
fn txn_ops(txn: &TxnRequest) -> usize {
    let longest = txn.compare.len().max(txn.success.len());
    let operations = txn.success.iter().chain(&txn.failure);
    let nested = operations.filter_map(|op| match &op.request {
        Some(Request::RequestTxn(inner)) => Some(txn_ops(inner)),
        _ => None,
    });
    longest.max(txn.failure.len()) + nested.max().unwrap_or(0)
}

pub(super) fn is_valid(txn: &TxnRequest) -> bool {
    let mut keys = Keys::default();
    if !keys.collect(txn) {
        return false;
    }
    let Keys { mut puts, deletes } = keys;
    puts.sort_unstable();
    let covers_a_put = |delete: &&DeleteRangeRequest| {
        let first = puts.get(puts.partition_point(|put| **put < delete.key));
        let end = &delete.range_end;
        first.is_some_and(|put| **put == delete.key || end[..] == [0] || *put < end)
    };
    puts.is_sorted_by(|a, b| a < b) && !deletes.iter().any(covers_a_put)
}

/// The keys that a transaction writes, at any nesting depth.
#[derive(Default)]
struct Keys<'a> {
    puts: Vec<&'a Bytes>,
    deletes: Vec<&'a DeleteRangeRequest>,
}

impl<'a> Keys<'a> {
    /// False for an invalid operation, and for any kind that replication does not build.
    fn collect(&mut self, txn: &'a TxnRequest) -> bool {
        txn.failure.is_empty()
            && txn.compare.iter().all(|compare| !compare.key.is_empty())
            && txn.success.iter().all(|op| match &op.request {
                Some(Request::RequestPut(put)) => {
                    self.puts.push(&put.key);
                    let has_two_values = put.ignore_value && !put.value.is_empty();
                    !(put.key.is_empty() || has_two_values || put.ignore_lease)
                }
                Some(Request::RequestDeleteRange(delete)) => {
                    self.deletes.push(delete);
                    !delete.key.is_empty()
                }
                Some(Request::RequestTxn(inner)) => self.collect(inner),
                Some(Request::RequestRange(_)) | None => false,
            })
    }
}
