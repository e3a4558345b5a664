//! An instance's connection to the fake standby, for the crash tests. It numbers the calls, and
//! injects a crash or a lost response at chosen numbers.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{LeaseId, MemberId};
use etcd_syncer_base::etcd::pager::{BoundedRange, PageRequest};
use etcd_syncer_fakes::fake_auth::FakeAuth;
use etcd_syncer_fakes::fake_standby::FakeStandby;
use etcd_syncer_model::pipeline::plan::auth::AuthCall;
use etcd_syncer_model::pipeline::resolve::Permission;
use etcd_syncer_replica::standby::{
    Auth, ClusterHeader, Failure, GrantedLease, KeyRevisions, KeyValue, Leases, Standby,
    StoredValue, Transaction, TxnOutcome,
};
use futures_util::future::BoxFuture;
use tokio_util::sync::CancellationToken;

/// A fault injected at one call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    /// The instance crashes. The flag says whether the call is applied first.
    Crash(bool),
    /// The instance gets no response, and continues. The flag says whether the call is applied.
    Lost(bool),
    /// The instance crashes. A revoke is applied this many counted calls later; any other call is
    /// dropped.
    CrashLate(usize),
}

pub(crate) const EVENTS: [Event; 4] =
    [Event::Crash(false), Event::Crash(true), Event::Lost(false), Event::Lost(true)];

/// Which calls are numbered, and can therefore have faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Counted {
    /// Calls that change the standby. A batch of auth calls or lease grants counts once per
    /// element.
    Writes,
    /// Writes, and reads of keys and ranges. Other queries are never counted.
    All,
}

/// The call counter and pending faults, shared by all instances.
#[derive(Debug)]
struct Calls {
    counted: Counted,
    count: usize,
    events: BTreeMap<usize, Event>,
    /// The name of each counted call.
    names: Vec<&'static str>,
    /// Delayed revokes, each with the number of the call before which it is applied.
    ending: Vec<(usize, LeaseId)>,
    /// The call from which the standby accepts password hashes.
    upgrade: Option<usize>,
}

/// One instance's connection to the standby. Clones belong to the same instance.
#[derive(Clone, Debug)]
pub(crate) struct FaultyConnection {
    pub(crate) keys: FakeStandby,
    pub(crate) users: FakeAuth,
    /// The latency of a transaction or a chain.
    pub(crate) delay: Duration,
    /// The latency of a read in the background.
    pub(crate) background_delay: Duration,
    /// Set this to 1 for a standby without ordered writes.
    pub(crate) chain_len_max: usize,
    calls: Arc<Mutex<Calls>>,
    crash_token: CancellationToken,
}

fn lost() -> Failure {
    Failure::Unknown("no response".into())
}

impl FaultyConnection {
    pub(crate) fn new(
        keys: FakeStandby,
        counted: Counted,
        events: impl IntoIterator<Item = (usize, Event)>,
    ) -> Self {
        let calls = Calls {
            counted,
            count: 0,
            events: events.into_iter().collect(),
            names: Vec::new(),
            ending: Vec::new(),
            upgrade: None,
        };
        Self {
            chain_len_max: keys.chain_len_max(),
            keys,
            users: FakeAuth::new(true),
            delay: Duration::ZERO,
            background_delay: Duration::ZERO,
            calls: Arc::new(Mutex::new(calls)),
            crash_token: CancellationToken::new(),
        }
    }

    /// Makes the standby accept password hashes only from this call on, like an etcd 3.4 that is
    /// upgraded.
    pub(crate) fn upgraded_at(mut self, call: usize) -> Self {
        self.users = FakeAuth::new(false);
        self.calls().upgrade = Some(call);
        self
    }

    /// Replaces the faults that have not been injected yet.
    pub(crate) fn set_events(&self, events: impl IntoIterator<Item = (usize, Event)>) {
        self.calls().events = events.into_iter().collect();
    }

    /// A connection to the same standby for another instance.
    pub(crate) fn for_another_instance(&self) -> Self {
        Self { crash_token: CancellationToken::new(), ..self.clone() }
    }

    /// A token that is cancelled when the instance crashes.
    pub(crate) fn crash_token(&self) -> CancellationToken {
        self.crash_token.clone()
    }

    /// The names of the calls counted so far.
    pub(crate) fn call_names(&self) -> Vec<&'static str> {
        self.calls().names.clone()
    }

    /// The number of faults that have not been injected yet.
    pub(crate) fn events_left(&self) -> usize {
        self.calls().events.len()
    }

    fn calls(&self) -> MutexGuard<'_, Calls> {
        self.calls.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn event(&self, name: &'static str, kind: Counted) -> Option<Event> {
        let mut calls = self.calls();
        if calls.counted == Counted::Writes && kind == Counted::All {
            return None;
        }
        let number = calls.count;
        if calls.upgrade.is_some_and(|upgrade| upgrade <= number) {
            self.users.state().model.supports_hashes = true;
        }
        for (_, lease) in calls.ending.extract_if(.., |(due, _)| *due <= number) {
            self.keys.state().end_lease(lease);
        }
        calls.count += 1;
        calls.names.push(name);
        calls.events.remove(&number)
    }

    /// Makes one call, with its fault if it has one. A crashed instance's calls never return.
    async fn call<T>(
        &self,
        name: &'static str,
        kind: Counted,
        call: impl AsyncFnOnce(&mut Self) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        if self.crash_token.is_cancelled() {
            return std::future::pending().await;
        }
        let mut this = self.clone();
        match self.event(name, kind) {
            None => call(&mut this).await,
            Some(Event::Lost(is_done)) => {
                if is_done {
                    let _unobserved = call(&mut this).await;
                }
                Err(lost())
            }
            Some(Event::Crash(is_done)) => {
                if is_done {
                    let _unobserved = call(&mut this).await;
                }
                self.crash_token.cancel();
                std::future::pending().await
            }
            Some(Event::CrashLate(_)) => {
                self.crash_token.cancel();
                std::future::pending().await
            }
        }
    }

    /// Schedules a delayed revoke if the next call has the fault `CrashLate`.
    fn note_late(&self, lease: LeaseId) {
        if self.crash_token.is_cancelled() {
            return;
        }
        let mut calls = self.calls();
        let number = calls.count;
        if let Some(Event::CrashLate(later)) = calls.events.get(&number).copied() {
            calls.ending.push((number + later, lease));
        }
    }

    async fn write_one<T>(
        &self,
        name: &'static str,
        call: impl AsyncFnOnce(&mut Self) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        self.call(name, Counted::Writes, call).await
    }

    async fn ask<T>(
        &self,
        name: &'static str,
        call: impl AsyncFnOnce(&mut Self) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        self.call(name, Counted::All, call).await
    }
}

fn only<T>(mut responses: Vec<Result<T, Failure>>) -> Result<T, Failure> {
    responses.pop().expect("one response")
}

impl Standby for FaultyConnection {
    fn chain_len_max(&self) -> usize {
        self.chain_len_max
    }

    async fn write(&mut self, transaction: &Transaction) -> Result<TxnOutcome, Failure> {
        if !self.delay.is_zero() {
            tokio::time::sleep(self.delay).await;
        }
        // Each link of a chain counts as a separate call, so that a chain can be interrupted after
        // any link.
        for links in 0..transaction.links.len() {
            let mut started = transaction.clone();
            started.links.truncate(links);
            let write = async |this: &mut Self| this.keys.write(&started).await;
            if let partial @ TxnOutcome::Partial { .. } = self.write_one("link", write).await? {
                return Ok(partial);
            }
        }
        let write = async |this: &mut Self| this.keys.write(transaction).await;
        self.write_one("transaction", write).await
    }

    async fn read(&mut self, key: &Bytes) -> Result<Option<StoredValue>, Failure> {
        self.ask("read", async |this: &mut Self| this.keys.read(key).await).await
    }

    async fn read_range(
        &mut self,
        range: &BoundedRange,
        limit: usize,
    ) -> Result<Vec<KeyValue>, Failure> {
        let read = async |this: &mut Self| this.keys.read_range(range, limit).await;
        self.ask("range", read).await
    }

    fn read_in_background(
        &self,
        request: PageRequest,
    ) -> BoxFuture<'static, Result<Vec<KeyValue>, Failure>> {
        let mut this = self.clone();
        Box::pin(async move {
            let page = this.read_range(&request.range, request.limit).await;
            tokio::time::sleep(this.background_delay).await;
            page
        })
    }

    async fn read_revisions(
        &mut self,
        range: &BoundedRange,
        limit: usize,
    ) -> Result<Vec<(Bytes, KeyRevisions)>, Failure> {
        self.keys.read_revisions(range, limit).await
    }

    async fn raise_revision(
        &mut self,
        padding: &Bytes,
        record: Option<&(Bytes, i64)>,
        to: i64,
    ) -> Result<i64, Failure> {
        let raise = async |this: &mut Self| this.keys.raise_revision(padding, record, to).await;
        self.write_one("raise", raise).await
    }

    async fn about(&mut self) -> Result<ClusterHeader, Failure> {
        self.keys.about().await
    }

    async fn foreign_keys(&mut self, limit: usize) -> Result<Vec<Bytes>, Failure> {
        self.keys.foreign_keys(limit).await
    }

    async fn compact(&mut self, revision: i64) -> Result<(), Failure> {
        let compact = async |this: &mut Self| this.keys.compact(revision).await;
        self.write_one("compact", compact).await
    }

    async fn txn_ops_max(&mut self) -> Result<usize, Failure> {
        self.keys.txn_ops_max().await
    }

    fn try_another_endpoint(&mut self) {}
}

impl Auth for FaultyConnection {
    async fn is_auth_enabled(&mut self) -> Result<bool, Failure> {
        self.users.is_auth_enabled().await
    }

    async fn supports_password_hashes(&mut self) -> Result<bool, Failure> {
        self.users.supports_password_hashes().await
    }

    async fn root_has_password(&mut self) -> Result<bool, Failure> {
        self.users.root_has_password().await
    }

    async fn users(&mut self) -> Result<Vec<String>, Failure> {
        self.users.users().await
    }

    async fn roles_of(&mut self, users: &[String]) -> Result<Vec<Option<Vec<String>>>, Failure> {
        self.users.roles_of(users).await
    }

    async fn roles(&mut self) -> Result<Vec<String>, Failure> {
        self.users.roles().await
    }

    async fn permissions_of(
        &mut self,
        roles: &[String],
    ) -> Result<Vec<Option<Vec<Permission>>>, Failure> {
        self.users.permissions_of(roles).await
    }

    fn log_in_as_user(&mut self, name: &str) {
        self.users.log_in_as_user(name);
    }

    async fn change_auth(&mut self, calls: &[AuthCall]) -> Vec<Result<(), Failure>> {
        let mut responses = Vec::new();
        for call in calls {
            let call = std::slice::from_ref(call);
            let change = async |this: &mut Self| only(this.users.change_auth(call).await);
            responses.push(self.write_one("users", change).await);
        }
        responses
    }

    fn leave_endpoint(&mut self) {}
}

impl Leases for FaultyConnection {
    async fn grant(&mut self, leases: &[(LeaseId, i64)]) -> Vec<Result<(), Failure>> {
        let mut responses = Vec::new();
        for lease in leases {
            let lease = std::slice::from_ref(lease);
            let grant = async |this: &mut Self| only(this.keys.grant(lease).await);
            responses.push(self.write_one("grant", grant).await);
        }
        responses
    }

    async fn list_leases(&mut self) -> Result<Vec<LeaseId>, Failure> {
        self.keys.list_leases().await
    }

    async fn query_leases(
        &mut self,
        leases: &[LeaseId],
    ) -> Result<Vec<Option<GrantedLease>>, Failure> {
        self.keys.query_leases(leases).await
    }

    async fn renew(&mut self, leases: &[LeaseId]) -> Result<Vec<Option<i64>>, Failure> {
        let renew = async |this: &mut Self| this.keys.renew(leases).await;
        self.write_one("renew", renew).await
    }

    async fn revoke(&mut self, leases: &[LeaseId]) -> Result<(), Failure> {
        leases.iter().for_each(|lease| self.note_late(*lease));
        let revoke = async |this: &mut Self| this.keys.revoke(leases).await;
        self.write_one("revoke", revoke).await
    }

    async fn alarms(&mut self) -> Result<Vec<(MemberId, etcd_client::AlarmType)>, Failure> {
        self.keys.alarms().await
    }
}
