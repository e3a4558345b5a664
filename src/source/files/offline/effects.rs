//! Computes the effect of each entry in a log without a standby. Pure.
//!
//! A transaction that compares values with less-than or greater-than needs the values themselves.
//! There is no standby to read them from, so a first pass over the log finds the keys of such
//! comparisons, and their values are kept in memory.

use std::collections::BTreeMap;

use bytes::Bytes;
use etcd_syncer_base::etcd::pb::etcdpb::request_op::Request;
use etcd_syncer_base::etcd::pb::etcdpb::{Compare, RequestOp, TxnRequest};
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_base::etcd::range_set::RangeSet;
use etcd_syncer_model::pipeline::entry::{self, Committed, Entry, Op};
use etcd_syncer_model::pipeline::resolve::{
    Position, PrimaryState, Resolution, ResolveError, Resolved, ResolverSettings, Rules, Value,
    Values,
};
use etcd_syncer_model::snapshot::bbolt::{BboltError, PageSource};
use etcd_syncer_model::snapshot::{self, Contents};

/// The keys whose values some entry compares with less-than or greater-than.
#[derive(Clone, Debug, Default)]
pub struct ComparedKeys(RangeSet);

/// The primary's state, advanced entry by entry.
#[derive(Debug)]
pub struct OfflineResolver {
    state: PrimaryState,
    compared: ComparedKeys,
    values: BTreeMap<Bytes, Bytes>,
}

/// `Compare.CompareTarget.VALUE` in etcd's `rpc.proto`.
const TARGET_VALUE: i32 = 3;
/// `EQUAL` and `NOT_EQUAL` of `Compare.CompareResult`, which a digest can decide.
const EQUALITIES: [i32; 2] = [0, 3];

impl ComparedKeys {
    /// Skips an entry that cannot be decoded, since it will not be applied either.
    pub fn scan(&mut self, committed: &Committed) {
        if let Ok(entry) = entry::decode(committed)
            && let Op::Txn(txn) = &entry.op
        {
            self.scan_txn(txn);
        }
    }

    fn scan_txn(&mut self, txn: &TxnRequest) {
        for compare in &txn.compare {
            self.scan_compare(compare);
        }
        for RequestOp { request } in txn.success.iter().chain(&txn.failure) {
            if let Some(Request::RequestTxn(nested)) = request {
                self.scan_txn(nested);
            }
        }
    }

    fn scan_compare(&mut self, compare: &Compare) {
        if compare.target == TARGET_VALUE
            && !EQUALITIES.contains(&compare.result)
            && let Some(range) = KeyRange::of_request(&compare.key, &compare.range_end)
        {
            self.0.insert(range);
        }
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        self.0.contains(key)
    }
}

impl OfflineResolver {
    /// `compared` must have seen all entries that will be applied.
    pub fn new(state: PrimaryState, compared: ComparedKeys) -> Self {
        Self { state, compared, values: BTreeMap::new() }
    }

    /// Starts before the first entry of a new cluster.
    pub fn empty(settings: ResolverSettings, compared: ComparedKeys) -> Self {
        let settings = ResolverSettings { voters: 1, ..settings };
        Self::new(PrimaryState::new(settings, Position::START), compared)
    }

    /// Starts from the state of a database.
    pub fn of_database(
        file: &impl PageSource,
        contents: &Contents,
        settings: ResolverSettings,
        compared: ComparedKeys,
    ) -> Result<Self, BboltError> {
        let voters = contents.member_ids().voters.len().max(1);
        let digests = snapshot::digests(file, &contents.keys, &settings.digest_key)?;
        let state = contents
            .primary_state(ResolverSettings { voters, ..settings }, |place, _| digests[place]);
        let mut values = BTreeMap::new();
        for key in contents.keys.iter().filter(|key| compared.contains(key.key)) {
            values.insert(Bytes::copy_from_slice(key.key), snapshot::value(file, key.value)?);
        }
        Ok(Self { state, compared, values })
    }

    pub fn state(&self) -> &PrimaryState {
        &self.state
    }

    pub fn set_rules(&mut self, rules: Rules) {
        self.state.set_rules(rules);
    }

    pub fn set_voters(&mut self, voters: usize) {
        self.state.set_voters(voters);
    }

    /// After an error no further entry can be applied.
    pub fn apply(&mut self, entry: &Entry) -> Result<Resolved, ResolveError> {
        let mut values = Values::default();
        loop {
            match self.state.resolve_with(entry, &values)? {
                Resolution::Done(resolved) => {
                    self.keep(&resolved);
                    return Ok(resolved);
                }
                // The loop terminates, because each value is requested only once.
                Resolution::NeedsValues(keys) => {
                    for key in keys {
                        let value = self.values.get(&key).cloned();
                        values.insert(key, value);
                    }
                }
            }
        }
    }

    fn keep(&mut self, resolved: &Resolved) {
        for range in resolved.change.deletes.iter() {
            let (start, end) = range.bounds();
            let bounds = (start.map(Bytes::copy_from_slice), end.map(Bytes::copy_from_slice));
            let gone = self.values.extract_if::<_, (_, _)>(bounds, |_, _| true);
            gone.for_each(drop);
        }
        for (key, row) in &resolved.change.puts {
            if let Some(Value::Given(value)) = &row.value
                && self.compared.contains(key)
            {
                // Copy the bytes, so that they do not keep the entry's whole buffer alive.
                let key = Bytes::copy_from_slice(key);
                self.values.insert(key, Bytes::copy_from_slice(value));
            }
        }
    }
}
