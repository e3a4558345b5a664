//! An in-memory implementation of the `Standby` trait, with etcd's transaction rules and with fault
//! injection. `standby_suite` checks it against real etcd.
//!
//! Calls are numbered from 0, counting reads and writes across all handles. A test assigns a
//! [`Fault`] to a call by its number.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{ClusterId, LeaseId, Revision};
use etcd_syncer_base::etcd::pager::{BoundedRange, PageRequest};
use etcd_syncer_model::pipeline::plan::{Nested, Put, Write};
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_model::pipeline::resolve::Value;
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_replica::standby::{
    ClusterHeader, Failure, Guard, KeyRevisions, KeyValue, Standby, StoredValue, Transaction,
    TxnOutcome,
};
use futures_util::future::BoxFuture;

/// A fault injected at one call. On a read, each has the closest effect that makes sense.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The request is silently lost.
    LostRequest,
    /// The request is applied, and the response is lost.
    LostResponse,
    /// The request appears lost, but is applied just before the call that comes this many calls
    /// later.
    Late(usize),
    /// The request succeeds, and a duplicate arrives just before the call that comes this many
    /// calls later.
    Duplicated(usize),
    /// The request is applied, the response is lost, and a duplicate arrives as with
    /// [`Fault::Duplicated`].
    LostResponseDuplicated(usize),
    /// The request is applied, but the response reports that the database is out of space.
    NoSpaceApplied,
    /// The request is not applied, and fails with this error.
    Fails(Failure),
    /// The caller crashes before the request is sent.
    CrashBefore,
    /// The request is applied, and the caller crashes before the response arrives.
    CrashAfter,
    /// The caller crashes, and the request is applied just before the call that comes this many
    /// calls later.
    CrashLate(usize),
    /// Just before the call, another client overwrites the checkpoint.
    OtherWriter,
    /// Just before the call, another client deletes the checkpoint.
    Deleted,
}

/// The value and metadata of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredKey {
    pub value: Bytes,
    pub created: i64,
    pub modified: i64,
    pub version: i64,
    pub lease: LeaseId,
}

/// The standby's contents at one revision.
#[derive(Clone, Debug)]
pub struct RecordedState {
    /// The last checkpoint that was written.
    pub checkpoint: Bytes,
    pub revision: i64,
    pub keys: BTreeMap<Bytes, StoredKey>,
}

/// The standby's true state, regardless of the responses that its callers received.
#[derive(Debug)]
pub struct State {
    pub revision: i64,
    pub keys: BTreeMap<Bytes, StoredKey>,
    /// The checkpoint of each applied transaction, in order.
    pub history: Vec<Bytes>,
    /// The contents after each of a stream's changes, in order. Needs `recording_states`.
    pub moments: Option<Vec<RecordedState>>,
    /// The number of calls so far.
    pub calls: usize,
    /// How often the caller has switched to another endpoint.
    pub endpoint_changes: usize,
    /// The existing leases with their TTLs. They never expire by themselves.
    pub leases: BTreeMap<LeaseId, i64>,
    pub compacted: i64,
    faults: BTreeMap<usize, Fault>,
    in_flight: Vec<(usize, Transaction)>,
    scope: Scope,
    txn_ops_max: usize,
    request_bytes_max: usize,
}

/// The value that another client writes to the checkpoint key.
pub const FOREIGN_CHECKPOINT: &[u8] = b"theirs";
/// The fake's cluster id.
pub const CLUSTER: ClusterId = ClusterId(0xfa4e);

/// A handle to the fake. Clones share one standby.
#[derive(Clone, Debug)]
pub struct FakeStandby(Arc<Mutex<State>>);

/// What the caller experiences, whether or not its request was applied.
enum Delivery {
    Responded,
    NoResponse(Failure),
    Crashed,
}

impl Default for FakeStandby {
    fn default() -> Self {
        Self::new()
    }
}

impl FakeStandby {
    /// An empty standby with etcd's default limits.
    pub fn new() -> Self {
        Self::with_faults([])
    }

    pub fn with_faults(faults: impl IntoIterator<Item = (usize, Fault)>) -> Self {
        Self(Arc::new(Mutex::new(State {
            revision: 1,
            keys: BTreeMap::new(),
            history: Vec::new(),
            moments: None,
            calls: 0,
            endpoint_changes: 0,
            leases: BTreeMap::new(),
            compacted: 0,
            faults: faults.into_iter().collect(),
            in_flight: Vec::new(),
            scope: Scope::all(),
            txn_ops_max: 128,
            request_bytes_max: 3 << 19,
        })))
    }

    /// Records the contents after every change from now on.
    pub fn recording_states(self) -> Self {
        self.state().moments = Some(Vec::new());
        self
    }

    pub fn request_bytes(self, max: usize) -> Self {
        self.state().request_bytes_max = max;
        self
    }

    pub fn txn_ops(self, max: usize) -> Self {
        self.state().txn_ops_max = max;
        self
    }

    /// Sets which of the standby's keys belong to the stream.
    pub fn scope(self, scope: Scope) -> Self {
        self.state().scope = scope;
        self
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Applies all delayed requests that are still in flight.
    pub fn deliver_delayed(&self) {
        self.state().arrive(usize::MAX);
    }
}

impl State {
    /// Puts a key as another client.
    pub fn put(&mut self, key: &[u8], value: &[u8]) {
        self.revision += 1;
        let put = Put {
            key: Bytes::copy_from_slice(key),
            value: Value::Given(Bytes::copy_from_slice(value)),
            lease: LeaseId(0),
        };
        self.put_at_revision(&put);
    }

    /// Deletes a key as another client.
    pub fn delete(&mut self, key: &[u8]) {
        self.revision += 1;
        self.keys.remove(key);
    }

    /// Deletes all keys as another client.
    pub fn clear(&mut self) {
        self.revision += 1;
        self.keys.clear();
    }

    /// Starts a call: applies the delayed requests that are due, and returns the call's fault.
    fn begin(&mut self, checkpoint_key: Option<&Bytes>) -> Option<Fault> {
        let call = self.calls;
        self.calls += 1;
        self.arrive(call);
        let fault = self.faults.remove(&call);
        match (&fault, checkpoint_key) {
            (Some(Fault::OtherWriter), Some(key)) => {
                let key = key.clone();
                self.put(&key, FOREIGN_CHECKPOINT);
                None
            }
            (Some(Fault::Deleted), Some(key)) => {
                self.revision += 1;
                self.keys.remove(key);
                None
            }
            _ => fault,
        }
    }

    fn arrive(&mut self, call: usize) {
        let (due, later) =
            std::mem::take(&mut self.in_flight).into_iter().partition(|(at, _)| *at <= call);
        self.in_flight = later;
        for (_, transaction) in due {
            // No caller is waiting for the response.
            let _ = self.apply(&transaction);
        }
    }

    fn send_later(&mut self, calls: usize, transaction: &Transaction) {
        // The counter already includes the current call.
        let at = self.calls - 1 + calls;
        self.in_flight.push((at, transaction.clone()));
    }

    /// Applies the transactions of a chain in order, up to the first that the standby rejects.
    fn apply(&mut self, chain: &Transaction) -> Result<TxnOutcome, Failure> {
        let mut response = self.apply_one(chain)?;
        for (count, (before, link)) in (1..).zip(chain.records().zip(&chain.links)) {
            let stored = self.keys.get(&chain.checkpoint_key);
            let Some(stored) = stored.filter(|stored| stored.value == before) else {
                response = match response {
                    TxnOutcome::GuardFailed => response,
                    _ => TxnOutcome::Unconfirmed,
                };
                continue;
            };
            let revision = stored.modified;
            let applied = self.apply_one(&Transaction {
                replaces: None,
                is_link: false,
                guard: Guard::WrittenAt(revision),
                checkpoint_key: chain.checkpoint_key.clone(),
                checkpoint: link.checkpoint.clone(),
                writes: link.writes.clone(),
                links: Vec::new(),
            });
            match applied {
                Ok(applied) => response = applied,
                Err(_) => return Ok(TxnOutcome::Partial { count, revision }),
            }
        }
        Ok(response)
    }

    fn apply_one(&mut self, transaction: &Transaction) -> Result<TxnOutcome, Failure> {
        let writes = flat(&transaction.writes);
        if writes.iter().map(write_bytes).sum::<usize>() > self.request_bytes_max {
            let what = "etcdserver: request is too large";
            return Err(Failure::TooLarge(what.into()));
        }
        self.check(transaction, &writes)?;
        if !self.holds(transaction) {
            return Ok(TxnOutcome::GuardFailed);
        }
        for write in &writes {
            if let Write::Put(put) = write
                && put.lease != LeaseId(0)
                && !self.leases.contains_key(&put.lease)
            {
                let what = "etcdserver: requested lease not found";
                return Err(Failure::LeaseNotFound(what.into()));
            }
            if let Write::Put(put) = write
                && put.value == Value::Kept
                && !self.keys.contains_key(&put.key)
            {
                return Err(Failure::Diverged("etcdserver: key not found".into()));
            }
        }
        self.revision += 1;
        self.put_at_revision(&Put {
            key: transaction.checkpoint_key.clone(),
            value: Value::Given(transaction.checkpoint.clone()),
            lease: LeaseId(0),
        });
        if let Guard::SeparatePromotion(_) = transaction.guard {
            let stream = reserved::stream_of(&transaction.checkpoint_key).unwrap_or_default();
            self.keys.remove(&reserved::promotion_key(stream));
        }
        for write in &writes {
            match write {
                Write::Put(put) => self.put_at_revision(put),
                Write::Delete(range) => self.keys.retain(|key, _| !range.contains(key)),
            }
        }
        self.history.push(transaction.checkpoint.clone());
        self.remember();
        Ok(TxnOutcome::Applied(self.revision))
    }

    /// Revokes a lease, and deletes its keys in one revision.
    pub fn end_lease(&mut self, lease: LeaseId) {
        let had = self.keys.len();
        if self.leases.remove(&lease).is_some() {
            self.keys.retain(|_, kept| kept.lease != lease);
        }
        if self.keys.len() < had {
            self.revision += 1;
            self.remember();
        }
    }

    fn remember(&mut self) {
        if let (Some(moments), Some(checkpoint)) = (&mut self.moments, self.history.last()) {
            moments.push(RecordedState {
                checkpoint: checkpoint.clone(),
                revision: self.revision,
                keys: self.keys.clone(),
            });
        }
    }

    /// The checks that etcd makes before it proposes a transaction: the number of operations, and
    /// duplicate keys.
    fn check(&self, transaction: &Transaction, writes: &[Write]) -> Result<(), Failure> {
        let replaced = usize::from(matches!(transaction.guard, Guard::SeparatePromotion(_)));
        let outermost = transaction.writes.len() + 1 + replaced;
        let compares = match transaction.guard {
            Guard::WrittenAt(_) => {
                1 + usize::from(transaction.replaces.is_some() && !transaction.is_link)
            }
            Guard::SeparatePromotion(_) | Guard::NoKey => 1,
            Guard::NoRecord => 2,
            Guard::EmptyScope => 2 + self.scope.standby_ranges().len(),
        };
        let limit = self.txn_ops_max;
        let fits = outermost.max(compares) <= limit
            && transaction.writes.iter().all(|entry| entry_fits(entry, limit - outermost));
        if !fits {
            return Err(too_many_ops());
        }
        let puts = writes.iter().filter_map(|write| match write {
            Write::Put(put) => Some(&put.key),
            Write::Delete(_) => None,
        });
        let mut puts: Vec<&Bytes> = puts.chain([&transaction.checkpoint_key]).collect();
        let count = puts.len();
        puts.sort();
        puts.dedup();
        let deleted = writes.iter().any(|write| match write {
            Write::Put(_) => false,
            Write::Delete(range) => puts.iter().any(|key| range.contains(key)),
        });
        if puts.len() < count || deleted {
            let what = "etcdserver: duplicate key given in txn request";
            return Err(Failure::Refused(what.into()));
        }
        Ok(())
    }

    fn holds(&self, transaction: &Transaction) -> bool {
        let key = &transaction.checkpoint_key;
        let checkpoint = self.keys.get(key);
        let stream = reserved::stream_of(key).unwrap_or_default();
        let promotion = self.keys.get(&reserved::promotion_key(stream));
        match transaction.guard {
            Guard::SeparatePromotion(at) => promotion.is_some_and(|kept| kept.modified == at),
            Guard::WrittenAt(revision) => checkpoint.is_some_and(|kept| {
                kept.modified == revision
                    && transaction.replaces.iter().all(|value| *value == kept.value)
            }),
            Guard::NoKey => self.keys.is_empty(),
            Guard::EmptyScope | Guard::NoRecord => {
                let may_have_keys = transaction.guard == Guard::NoRecord;
                let is_empty = may_have_keys || self.foreign().next().is_none();
                checkpoint.or(promotion).is_none() && is_empty
            }
        }
    }

    fn foreign(&self) -> impl Iterator<Item = &Bytes> {
        let ranges = self.scope.standby_ranges();
        let in_scope = |key: &Bytes| ranges.iter().any(|range| range.contains(key));
        self.keys.keys().filter(move |key| in_scope(key))
    }

    fn put_at_revision(&mut self, put: &Put) {
        let old = self.keys.get(&put.key);
        let value = match (&put.value, old) {
            (Value::Given(value), _) => value.clone(),
            (Value::Kept, Some(old)) => old.value.clone(),
            (Value::Kept, None) => panic!("a value of nothing was kept"),
        };
        let kept = StoredKey {
            value,
            created: old.map_or(self.revision, |old| old.created),
            modified: self.revision,
            version: old.map_or(0, |old| old.version) + 1,
            lease: put.lease,
        };
        self.keys.insert(put.key.clone(), kept);
    }
}

fn flat(list: &[Nested<Write>]) -> Vec<Write> {
    list.iter()
        .flat_map(|entry| match entry {
            Nested::Op(write) => vec![write.clone()],
            Nested::Txn(inner) => flat(inner),
        })
        .collect()
}

fn entry_fits(entry: &Nested<Write>, limit: usize) -> bool {
    match entry {
        Nested::Op(_) => true,
        Nested::Txn(inner) => {
            inner.len() <= limit && inner.iter().all(|e| entry_fits(e, limit - inner.len()))
        }
    }
}

fn write_bytes(write: &Write) -> usize {
    match write {
        Write::Put(put) => match &put.value {
            Value::Given(value) => put.key.len() + value.len(),
            Value::Kept => put.key.len(),
        },
        Write::Delete(range) => range.start().len() + range.end().map_or(0, Bytes::len),
    }
}

fn too_many_ops() -> Failure {
    Failure::TooManyOps("etcdserver: too many operations in txn request".into())
}

fn no_response() -> Failure {
    Failure::Unknown("no response".into())
}

/// Applies or delays a write according to its fault, and returns what the caller experiences.
fn write_course(
    state: &mut State,
    fault: Option<Fault>,
    transaction: &Transaction,
) -> (Delivery, Option<Result<TxnOutcome, Failure>>) {
    let Some(fault) = fault else {
        return (Delivery::Responded, Some(state.apply(transaction)));
    };
    match fault {
        Fault::LostRequest => (Delivery::NoResponse(no_response()), None),
        Fault::LostResponse => {
            let response = state.apply(transaction);
            (Delivery::NoResponse(no_response()), Some(response))
        }
        Fault::Late(calls) => {
            state.send_later(calls, transaction);
            (Delivery::NoResponse(no_response()), None)
        }
        Fault::Duplicated(calls) => {
            state.send_later(calls, transaction);
            (Delivery::Responded, Some(state.apply(transaction)))
        }
        Fault::LostResponseDuplicated(calls) => {
            state.send_later(calls, transaction);
            let response = state.apply(transaction);
            (Delivery::NoResponse(no_response()), Some(response))
        }
        Fault::NoSpaceApplied => {
            let response = state.apply(transaction);
            let what = "etcdserver: mvcc: database space exceeded".to_owned();
            (Delivery::NoResponse(Failure::NoSpace(what.into())), Some(response))
        }
        Fault::Fails(failure) => (Delivery::NoResponse(failure), None),
        Fault::CrashBefore => (Delivery::Crashed, None),
        Fault::CrashAfter => (Delivery::Crashed, Some(state.apply(transaction))),
        Fault::CrashLate(calls) => {
            state.send_later(calls, transaction);
            (Delivery::Crashed, None)
        }
        Fault::OtherWriter | Fault::Deleted => panic!("{fault:?} comes before a call"),
    }
}

impl FakeStandby {
    /// Makes a read-only call, subject to its fault.
    async fn ask<T>(
        &self,
        key: Option<&Bytes>,
        response: impl FnOnce(&State) -> T,
    ) -> Result<T, Failure> {
        let delivery = {
            let mut state = self.state();
            match state.begin(key) {
                None => return Ok(response(&state)),
                Some(Fault::Duplicated(_) | Fault::OtherWriter | Fault::Deleted) => {
                    return Ok(response(&state));
                }
                Some(Fault::Fails(failure)) => Delivery::NoResponse(failure),
                Some(Fault::CrashBefore | Fault::CrashAfter | Fault::CrashLate(_)) => {
                    Delivery::Crashed
                }
                Some(
                    Fault::LostRequest
                    | Fault::LostResponse
                    | Fault::Late(_)
                    | Fault::LostResponseDuplicated(_)
                    | Fault::NoSpaceApplied,
                ) => Delivery::NoResponse(no_response()),
            }
        };
        match delivery {
            Delivery::NoResponse(failure) => Err(failure),
            Delivery::Responded | Delivery::Crashed => std::future::pending().await,
        }
    }
}

impl Standby for FakeStandby {
    fn chain_len_max(&self) -> usize {
        8
    }

    async fn write(&mut self, transaction: &Transaction) -> Result<TxnOutcome, Failure> {
        let (delivery, response) = {
            let mut state = self.state();
            let fault = state.begin(Some(&transaction.checkpoint_key));
            write_course(&mut state, fault, transaction)
        };
        match delivery {
            Delivery::Responded => response.expect("a response"),
            Delivery::NoResponse(failure) => Err(failure),
            Delivery::Crashed => std::future::pending().await,
        }
    }

    async fn read(&mut self, key: &Bytes) -> Result<Option<StoredValue>, Failure> {
        let read = |state: &State| {
            state
                .keys
                .get(key)
                .map(|kept| StoredValue { value: kept.value.clone(), mod_revision: kept.modified })
        };
        self.ask(Some(key), read).await
    }

    async fn read_range(
        &mut self,
        range: &BoundedRange,
        limit: usize,
    ) -> Result<Vec<KeyValue>, Failure> {
        self.ask(None, |state| {
            let keys = state.keys.range::<[u8], _>(range.bounds());
            let found = keys.map(|(key, kept)| KeyValue {
                key: key.clone(),
                value: kept.value.clone(),
                lease: kept.lease,
                created: Revision(kept.created),
            });
            found.take(limit).collect()
        })
        .await
    }

    async fn about(&mut self) -> Result<ClusterHeader, Failure> {
        let about = |state: &State| ClusterHeader { cluster: CLUSTER, revision: state.revision };
        self.ask(None, about).await
    }

    async fn foreign_keys(&mut self, limit: usize) -> Result<Vec<Bytes>, Failure> {
        let foreign = |state: &State| state.foreign().take(limit).cloned().collect();
        self.ask(None, foreign).await
    }

    fn read_in_background(
        &self,
        request: PageRequest,
    ) -> BoxFuture<'static, Result<Vec<KeyValue>, Failure>> {
        let mut this = self.clone();
        Box::pin(async move { this.read_range(&request.range, request.limit).await })
    }

    async fn read_revisions(
        &mut self,
        range: &BoundedRange,
        limit: usize,
    ) -> Result<Vec<(Bytes, KeyRevisions)>, Failure> {
        self.ask(None, |state| {
            let keys = state.keys.range::<[u8], _>(range.bounds());
            let found = keys.map(|(key, kept)| {
                (
                    key.clone(),
                    KeyRevisions {
                        created: Revision(kept.created),
                        modified: Revision(kept.modified),
                        version: kept.version,
                    },
                )
            });
            found.take(limit).collect()
        })
        .await
    }

    async fn raise_revision(
        &mut self,
        padding: &Bytes,
        record: Option<&(Bytes, i64)>,
        to: i64,
    ) -> Result<i64, Failure> {
        let mut state = self.state();
        let is_there = |(key, written): &(Bytes, i64)| {
            state.keys.get(key).map(|kept| kept.modified) == Some(*written)
        };
        if record.is_none_or(is_there) && state.revision < to {
            state.revision = to - 1;
            state.put(padding, b"");
        }
        Ok(state.revision)
    }

    async fn compact(&mut self, revision: i64) -> Result<(), Failure> {
        let mut state = self.state();
        if revision > state.revision {
            let what = "etcdserver: mvcc: required revision is a future revision";
            return Err(Failure::Refused(what.into()));
        }
        state.compacted = state.compacted.max(revision);
        Ok(())
    }

    async fn txn_ops_max(&mut self) -> Result<usize, Failure> {
        self.ask(None, |state| state.txn_ops_max).await
    }

    fn try_another_endpoint(&mut self) {
        self.state().endpoint_changes += 1;
    }
}
