//! Keeps the values of the keys that entries compare by order. Without it, each such entry would
//! wait for a write to the standby and a read from it. Pure.
//!
//! A value is used only if it has the digest that the primary state records, so an outdated one
//! does no harm.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;

use bytes::Bytes;
use etcd_syncer_base::etcd::pb::etcdpb::TxnRequest;
use etcd_syncer_base::etcd::pb::etcdpb::request_op::Request;
use etcd_syncer_base::etcd::range::KeyRange;

use super::CommittedEntry;
use super::entry::{self, Op};
use super::resolve::{Change, PrimaryState, Value, needs_value};

/// The cache is emptied when it exceeds this size.
const BYTES_MAX: usize = 16 << 20;
/// What a map entry takes besides its key and value.
const ENTRY_BYTES: usize = 100;
/// The most queued entries that are searched for one read, and the most keys that they add to it.
const AHEAD_MAX: usize = 4_096;

#[derive(Default)]
pub(super) struct ValueCache {
    values: BTreeMap<Bytes, Bytes>,
    bytes: usize,
}

impl ValueCache {
    /// The key's value in `state`, if it is known.
    pub(super) fn get(&self, key: &[u8], state: &PrimaryState) -> Option<&Bytes> {
        let digest = state.key(key)?.digest;
        self.values.get(key).filter(|value| state.digest_key().digest(value) == digest)
    }

    pub(super) fn insert(&mut self, key: &[u8], value: &[u8]) {
        if self.bytes > BYTES_MAX {
            *self = Self::default();
        }
        self.bytes += ENTRY_BYTES + key.len() + value.len();
        // A slice would keep the whole entry or response in memory.
        let old = self.values.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
        self.bytes -= old.map_or(0, |old| ENTRY_BYTES + key.len() + old.len());
    }

    /// Takes the new values of the keys that are cached.
    pub(super) fn update(&mut self, change: &Change) {
        for (key, row) in &change.puts {
            if let Some(Value::Given(value)) = &row.value
                && self.values.contains_key(key)
            {
                self.insert(key, value);
            }
        }
    }

    /// The existing keys that the queued entries compare by order, and whose values are unknown.
    pub(super) fn lacking(
        &self,
        queue: &VecDeque<CommittedEntry>,
        state: &PrimaryState,
    ) -> BTreeSet<Bytes> {
        let mut ranges = Vec::new();
        // An entry that cannot be decoded is reported when its turn comes.
        for entry in queue.iter().take(AHEAD_MAX).flat_map(|queued| entry::decode(&queued.entry)) {
            if let Op::Txn(txn) = &entry.op {
                add_compared(txn, &mut ranges);
            }
        }
        let keys = ranges.iter().flat_map(|range| state.keys_in(range)).take(AHEAD_MAX);
        let unknown = keys.filter(|(key, _)| self.get(key, state).is_none());
        unknown.map(|(key, _)| Bytes::copy_from_slice(key)).collect()
    }
}

fn add_compared(txn: &TxnRequest, ranges: &mut Vec<KeyRange>) {
    let by_order = txn.compare.iter().filter(|compare| needs_value(compare));
    ranges.extend(by_order.filter_map(|each| KeyRange::of_request(&each.key, &each.range_end)));
    for op in txn.success.iter().chain(&txn.failure) {
        if let Some(Request::RequestTxn(inner)) = &op.request {
            add_compared(inner, ranges);
        }
    }
}

impl fmt::Debug for ValueCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} values", self.values.len())
    }
}
