//! Crashes an instance at every standby call while it replicates both keys and users. The next
//! instance resumes from the checkpoint, knows earlier passwords only by their digests, and must
//! reach the same final state.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use etcd_syncer::etcd::ids::{LeaseId, MemberId};
use etcd_syncer::etcd::pager::{BoundedRange, PageRequest};
use etcd_syncer::etcd::pb::etcdpb::InternalRaftRequest;
use etcd_syncer::ledger::LedgerSizes;
use etcd_syncer::pipeline::CommittedEntry;
use etcd_syncer::pipeline::entry;
use etcd_syncer::pipeline::plan::auth::AuthCall;
use etcd_syncer::pipeline::resolve::{DigestKey, Password, Permission, Position, PrimaryState};
use etcd_syncer::replica::RevisionMode;
use etcd_syncer::standby::{
    Auth, ClusterHeader, Failure, GrantedLease, KeyRevisions, KeyValue, Leases, Standby,
    StoredValue, Transaction, TxnOutcome,
};
use futures_util::future::BoxFuture;

use crate::fast::auth_model::StoredPassword;
use crate::fast::crash::instance::{self, Process, Setup, settings};
use crate::fast::fake_auth::FakeAuth;
use crate::fast::fake_standby::FakeStandby;
use crate::fast::requests::{
    self, add_role, add_user, delete_user, enable_auth, grant_role, put, set_password,
};

/// Longer than any retry delay: an instance that takes this long has crashed.
const CRASHED: Duration = Duration::from_secs(3600);
/// The spacing of the calls at which the standby is upgraded. The offset varies with the crash
/// point.
const STRIDE: usize = 29;

/// A fake standby with keys and users, whose calls share one counter.
#[derive(Clone, Debug)]
struct Both {
    keys: FakeStandby,
    users: FakeAuth,
    calls: Arc<AtomicUsize>,
    /// The call at which the instance crashes, and whether that call is applied.
    crash: Option<(usize, bool)>,
    /// The call from which the standby accepts password hashes, or `None` if it always does.
    upgrade: Option<usize>,
}

impl Both {
    fn new() -> Self {
        Self {
            keys: FakeStandby::new().txn_ops(16),
            users: FakeAuth::new(true),
            calls: Arc::default(),
            crash: None,
            upgrade: None,
        }
    }

    /// A standby that accepts password hashes only from this call on, like an etcd 3.4 that is
    /// upgraded.
    fn upgraded_at(call: usize) -> Self {
        Self {
            users: FakeAuth::new(false),
            upgrade: Some(call),
            ..Self::new()
        }
    }

    fn ends(&self) -> Option<bool> {
        let call = self.calls.fetch_add(1, Ordering::Relaxed);
        if self.upgrade.is_some_and(|at| at <= call) {
            self.users.state().model.supports_hashes = true;
        }
        let (_, is_done) = self.crash.filter(|(at, _)| *at == call)?;
        Some(is_done)
    }

    async fn through<T>(&mut self, call: impl AsyncFnOnce(&mut Self) -> T) -> T {
        match self.ends() {
            None => call(self).await,
            Some(false) => std::future::pending().await,
            Some(true) => {
                call(self).await;
                std::future::pending().await
            }
        }
    }
}

impl Standby for Both {
    async fn write(&mut self, transaction: &Transaction) -> Result<TxnOutcome, Failure> {
        self.through(async |this| this.keys.write(transaction).await)
            .await
    }

    async fn read(&mut self, key: &Bytes) -> Result<Option<StoredValue>, Failure> {
        self.through(async |this| this.keys.read(key).await).await
    }

    async fn read_range(
        &mut self,
        range: &BoundedRange,
        limit: usize,
    ) -> Result<Vec<KeyValue>, Failure> {
        self.through(async |this| this.keys.read_range(range, limit).await)
            .await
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
        self.keys.read_revisions(range, limit).await
    }

    async fn raise_revision(
        &mut self,
        padding: &Bytes,
        record: Option<&(Bytes, i64)>,
        to: i64,
    ) -> Result<i64, Failure> {
        self.keys.raise_revision(padding, record, to).await
    }

    async fn about(&mut self) -> Result<ClusterHeader, Failure> {
        self.keys.about().await
    }

    async fn foreign_keys(&mut self, limit: usize) -> Result<Vec<Bytes>, Failure> {
        self.keys.foreign_keys(limit).await
    }

    async fn compact(&mut self, revision: i64) -> Result<(), Failure> {
        self.keys.compact(revision).await
    }

    async fn txn_ops_max(&mut self) -> Result<usize, Failure> {
        self.keys.txn_ops_max().await
    }

    fn try_another_endpoint(&mut self) {}
}

impl Auth for Both {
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
            let response = self.through(async |this| this.users.change_auth(call).await);
            responses.extend(response.await);
        }
        responses
    }

    fn leave_endpoint(&mut self) {}
}

impl Leases for Both {
    async fn grant(&mut self, leases: &[(LeaseId, i64)]) -> Vec<Result<(), Failure>> {
        self.keys.grant(leases).await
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
        self.keys.renew(leases).await
    }

    async fn revoke(&mut self, leases: &[LeaseId]) -> Result<(), Failure> {
        self.keys.revoke(leases).await
    }

    async fn alarms(&mut self) -> Result<Vec<(MemberId, etcd_client::AlarmType)>, Failure> {
        self.keys.alarms().await
    }
}

fn disable_auth() -> InternalRaftRequest {
    InternalRaftRequest {
        auth_disable: Some(Default::default()),
        ..Default::default()
    }
}

/// A log that alternates between key and user changes.
fn log() -> Vec<CommittedEntry> {
    requests::log([
        put("a", "1", 0),
        add_user("root", "root-1"),
        grant_role("root", "root"),
        put("b", "2", 0),
        add_role("r"),
        add_user("u", "u-1"),
        grant_role("u", "r"),
        enable_auth(),
        put("a", "3", 0),
        set_password("u", "u-2"),
        put("a", "4", 0),
        set_password("root", "root-2"),
        delete_user("u"),
        add_user("u", ""),
        put("b", "5", 0),
        disable_auth(),
        delete_user("root"),
        put("c", "6", 0),
        delete_user("u"),
        add_user("u", "u-3"),
        put("b", "5", 0),
        add_user("root", "root-3"),
        grant_role("root", "root"),
        enable_auth(),
        put("c", "7", 0),
    ])
}

/// Runs one instance until it has replicated the whole log.
async fn live(standby: Both) -> Process<Both> {
    let setup = Setup {
        sizes: LedgerSizes::default(),
        at_a_time: usize::MAX,
        revisions: RevisionMode::Any,
    };
    let mut process = Process::begin(standby, setup).await;
    let done = process.checkpoint().index;
    let rest = log().into_iter();
    let rest = rest.filter(|entry| entry.entry.index > done);
    process.stream(rest.collect()).await;
    process
}

/// The primary state at the end of the log.
fn primary() -> PrimaryState {
    let mut state = PrimaryState::new(settings(DigestKey::new(&[7; 32]), 1), Position::START);
    for committed in log() {
        state
            .resolve(&entry::decode(&committed.entry).unwrap())
            .unwrap();
    }
    state
}

fn assert_same(standby: &Both, primary: &PrimaryState, what: &str) {
    let left = standby.users.state().model.differences(primary.auth());
    assert!(left.is_empty(), "{what}: {left:?}");
    assert!(standby.users.state().model.allows_syncer(), "{what}");
    assert_same_keys(standby, what);
}

fn assert_same_keys(standby: &Both, what: &str) {
    for (key, value) in [("a", "4"), ("b", "5"), ("c", "7")] {
        let kept = standby.keys.state().keys.get(key.as_bytes()).cloned();
        assert_eq!(kept.unwrap().value, value, "{what}: {key}");
    }
}

/// Returns how many users the ledger lists as having a password that was not replicated. Checks
/// that every other user has the primary's password, and that a listed user has either that or a
/// random one.
async fn listed(
    standby: &Both,
    process: &Process<Both>,
    primary: &PrimaryState,
    what: &str,
) -> usize {
    let mut reader = standby.clone();
    reader.crash = None;
    let next = instance::claim_standby(reader).await.unwrap();
    let listed = next.ledger().unreplicated_passwords().clone();
    assert_eq!(&listed, process.replica.auth().not_carried(), "{what}");
    let mut model = standby.users.state().model.clone();
    assert!(model.allows_syncer(), "{what}");
    for (name, wanted) in primary.auth().users() {
        let Password::Hash(hash) = &wanted.password else {
            panic!("{what}: {name} has no hash");
        };
        let right = StoredPassword::Hash(hash.expose().clone());
        let user = model.users.get_mut(name).unwrap();
        let stored = user.password.replace(right.clone());
        let is_randomized = listed.contains(name) && stored == Some(StoredPassword::Random);
        let is_right = stored.as_ref() == Some(&right);
        assert!(
            is_right || is_randomized,
            "{what}: {name}: {stored:?}, {listed:?}"
        );
    }
    // The loop has corrected the passwords, so this compares everything else.
    let differences = model.differences(primary.auth());
    assert!(differences.is_empty(), "{what}: {differences:?}");
    assert_same_keys(standby, what);
    let is_there = |name: &String| primary.auth().users().contains_key(name);
    assert!(listed.iter().all(is_there), "{what}: {listed:?}");
    listed.len()
}

#[tokio::test(start_paused = true)]
async fn users_and_keys_survive_a_crash_at_every_call() {
    let primary = primary();
    let whole = Both::new();
    Box::pin(live(whole.clone())).await;
    assert_same(&whole, &primary, "without a crash");
    let count = whole.calls.load(Ordering::Relaxed);
    assert!(count > 40, "{count} calls");
    for at in 0..count {
        for is_done in [false, true] {
            let mut standby = Both::new();
            standby.crash = Some((at, is_done));
            let first = Box::pin(live(standby.clone()));
            let ended = tokio::time::timeout(CRASHED, first).await;
            assert!(ended.is_err(), "{at}: no crash");
            // The second instance crashes too, a few calls later.
            let second = standby.calls.load(Ordering::Relaxed) + at % 7;
            standby.crash = Some((second, is_done));
            let next = Box::pin(live(standby.clone()));
            let _ended = tokio::time::timeout(CRASHED, next).await;
            standby.crash = None;
            let _left = Box::pin(live(standby.clone())).await;
            assert_same(&standby, &primary, &format!("{at}, done: {is_done}"));
        }
    }
}

/// The standby is upgraded at one call and the instance crashes at another. The next instance must
/// not assume that a password was replicated when it was not.
#[tokio::test(start_paused = true)]
async fn unreplicated_passwords_stay_listed_across_crash_and_upgrade() {
    let primary = primary();
    let never = Both::upgraded_at(usize::MAX);
    let left = Box::pin(live(never.clone())).await;
    assert_eq!(listed(&never, &left, &primary, "never").await, 2);
    let count = never.calls.load(Ordering::Relaxed);
    assert!(count > 40, "{count} calls");
    let mut seen = BTreeSet::new();
    for at in 0..count {
        for upgrade in (at * 3 % STRIDE..count + STRIDE).step_by(STRIDE) {
            for is_done in [false, true] {
                let what = format!("{at}, done: {is_done}, upgraded at {upgrade}");
                let mut standby = Both::upgraded_at(upgrade);
                standby.crash = Some((at, is_done));
                let first = Box::pin(live(standby.clone()));
                let ended = tokio::time::timeout(CRASHED, first).await;
                let left = match ended {
                    // The run finished before the crash point, because it needs fewer calls with
                    // hashes.
                    Ok(left) => left,
                    Err(_) => {
                        let second = standby.calls.load(Ordering::Relaxed) + at % 7;
                        standby.crash = Some((second, is_done));
                        let next = Box::pin(live(standby.clone()));
                        let _ended = tokio::time::timeout(CRASHED, next).await;
                        standby.crash = None;
                        Box::pin(live(standby.clone())).await
                    }
                };
                seen.insert(listed(&standby, &left, &primary, &what).await);
            }
        }
    }
    assert_eq!(seen, BTreeSet::from([0, 1, 2]), "how many were listed");
}
