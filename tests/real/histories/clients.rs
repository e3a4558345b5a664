//! Concurrent clients that send random requests to a cluster, with their credentials and shared
//! state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use anyhow::{Result, ensure};
use etcd_syncer_base::etcd::pb::etcdpb::{self, InternalRaftRequest as Request, request_op};
use etcd_syncer_harness::{PATIENCE, eventually};
use tokio::sync::RwLock;

use crate::histories::generate::{Generator, PASSWORDS, Seen, USERS};
use crate::histories::requests::enable;
use crate::histories::rpc::{self, Connection, Response};

/// The state shared by all clients.
pub(crate) struct Shared {
    members: Vec<Connection>,
    revision: AtomicI64,
    compact: AtomicI64,
    /// Every token issued to each user, with the number of auth changes that preceded it.
    tokens: Mutex<BTreeMap<&'static str, Vec<(String, u64)>>>,
    /// Each user's last working password.
    passwords: Mutex<BTreeMap<&'static str, &'static str>>,
    /// The number of successful auth changes.
    changes: AtomicU64,
    /// Whether auth was enabled according to the latest responses.
    is_auth_on: AtomicBool,
    /// Revisions that deleted and re-put a key. A compaction at such a revision destroys the key.
    reputs: Mutex<BTreeSet<i64>>,
    /// Set while no alarm may be raised.
    pub(crate) suppresses_alarms: AtomicBool,
    /// Clients take the read lock for each request, so the write lock pauses them all.
    pub(crate) turn: RwLock<()>,
    pub(crate) counts: Mutex<BTreeMap<String, u64>>,
}

/// An upper bound for the number of revisions whose responses are still in flight.
const IN_FLIGHT: i64 = 25;

impl Shared {
    pub(crate) fn new(urls: Vec<String>) -> Result<Arc<Self>> {
        let members = urls.into_iter().map(Connection::to).collect::<Result<_>>()?;
        Ok(Arc::new(Self {
            members,
            revision: AtomicI64::new(1),
            compact: AtomicI64::new(0),
            tokens: Mutex::new(BTreeMap::new()),
            passwords: Mutex::new(BTreeMap::new()),
            changes: AtomicU64::new(0),
            is_auth_on: AtomicBool::new(true),
            reputs: Mutex::new(BTreeSet::new()),
            suppresses_alarms: AtomicBool::new(false),
            turn: RwLock::new(()),
            counts: Mutex::new(BTreeMap::new()),
        }))
    }

    pub(crate) fn seen(&self) -> Seen {
        Seen {
            revision: self.revision.load(Ordering::Relaxed),
            compact: self.compact.load(Ordering::Relaxed),
        }
    }

    /// Sends a request to the given member, with an optional token.
    pub(crate) async fn send(
        &self,
        member: usize,
        request: &Request,
        token: Option<&str>,
    ) -> Result<Response> {
        let member = member % self.members.len();
        let response = self.members[member].send(request, token).await?;
        let count = match &response {
            Response::Done(_) => "done".to_owned(),
            Response::Refused(why) => format!("refused: {why}"),
            Response::Unknown => "unknown".to_owned(),
        };
        *lock(&self.counts).entry(count).or_default() += 1;
        if let Response::Done(done) = &response {
            let revision = rpc::revision(done);
            self.revision.fetch_max(revision, Ordering::Relaxed);
            if let Some(compaction) = &request.compaction {
                self.compact.fetch_max(compaction.revision, Ordering::Relaxed);
            }
            if is_reput(request) {
                lock(&self.reputs).insert(revision);
            }
            if is_admin(request) {
                self.changes.fetch_add(1, Ordering::Relaxed);
            }
            if request.auth_enable.is_some() {
                self.is_auth_on.store(true, Ordering::Relaxed);
            }
            if request.auth_disable.is_some() {
                self.is_auth_on.store(false, Ordering::Relaxed);
            }
        }
        Ok(response)
    }

    /// Applies requests that must succeed, and then enables auth. A request is repeated if an
    /// election leaves its outcome unknown.
    pub(crate) async fn set_up(&self, requests: &[Request]) -> Result<()> {
        for request in requests {
            let mut may_be_applied = false;
            let response = eventually("a request gets a response", PATIENCE, async || {
                let response = self.send(0, request, None).await?;
                let is_unknown = matches!(response, Response::Unknown);
                may_be_applied |= is_unknown;
                ensure!(!is_unknown, "no response to {request:?}");
                Ok(response)
            })
            .await?;
            let is_done = matches!(response, Response::Done(_));
            ensure!(is_done || may_be_applied, "{request:?}: {response:?}");
        }
        self.send(0, &enable(), None).await.map(drop)
    }

    /// The number of requests that have been sent, including logins.
    pub(crate) fn sent(&self) -> u64 {
        lock(&self.counts).values().sum()
    }

    /// Tries every password that the tests use. Returns true if one works.
    pub(crate) async fn login(&self, member: usize, user: &'static str) -> Result<bool> {
        let last = lock(&self.passwords).get(user).copied();
        let others = PASSWORDS.into_iter().filter(|password| Some(*password) != last);
        for password in last.into_iter().chain(others) {
            let request = Request {
                authenticate: Some(etcdpb::AuthenticateRequest {
                    name: user.to_owned(),
                    password: password.to_owned(),
                    simple_token: String::new(),
                }),
                ..Request::default()
            };
            let changes = self.changes.load(Ordering::Relaxed);
            match self.send(member, &request, None).await? {
                Response::Done(done) => {
                    let token = (rpc::token(&done)?, changes);
                    lock(&self.tokens).entry(user).or_default().push(token);
                    lock(&self.passwords).insert(user, password);
                    return Ok(true);
                }
                Response::Refused(why) if why.contains("not enabled") => {
                    self.is_auth_on.store(false, Ordering::Relaxed);
                    return Ok(false);
                }
                Response::Refused(_) | Response::Unknown => {}
            }
        }
        Ok(false)
    }

    /// The user's latest token for `age` 0, or an older one.
    fn token(&self, user: &str, age: usize) -> Option<String> {
        let tokens = lock(&self.tokens);
        let tokens = tokens.get(user)?;
        let at = tokens.len().checked_sub(1)?.saturating_sub(age);
        tokens.get(at).map(|(token, _)| token.clone())
    }

    /// All tokens issued to any user.
    pub(crate) fn tokens(&self) -> Vec<String> {
        let tokens = lock(&self.tokens);
        let all = tokens.values().flatten();
        all.map(|(token, _)| token.clone()).collect()
    }

    /// Whether users or roles have changed since the user's latest token was issued.
    fn is_outdated(&self, user: &str) -> bool {
        let tokens = lock(&self.tokens);
        let last = tokens.get(user).and_then(|tokens| tokens.last());
        last.is_none_or(|(_, changes)| *changes < self.changes.load(Ordering::Relaxed))
    }

    /// Sends a request as root, logging in first if auth is enabled.
    pub(crate) async fn as_root(&self, member: usize, request: &Request) -> Result<Response> {
        let logged_in = self.login(member, "root").await?;
        let token = logged_in.then(|| self.token("root", 0)).flatten();
        self.send(member, request, token.as_deref()).await
    }

    /// Clears all alarms, if root is able to.
    pub(crate) async fn clear_alarms(&self, member: usize) -> Result<()> {
        let alarm = |action, member_id, alarm| Request {
            alarm: Some(etcdpb::AlarmRequest { action, member_id, alarm }),
            ..Request::default()
        };
        let Response::Done(listed) = self.as_root(member, &alarm(0, 0, 0)).await? else {
            return Ok(());
        };
        for (id, kind) in rpc::alarms(&listed)? {
            self.as_root(member, &alarm(2, id, kind)).await?;
        }
        Ok(())
    }

    /// False for a compaction that may hit a revision in [`Shared::reputs`].
    fn is_harmless(&self, request: &Request) -> bool {
        let Some(compaction) = &request.compaction else {
            return true;
        };
        let now = self.revision.load(Ordering::Relaxed);
        let is_certain = (now + 1 - IN_FLIGHT..now + IN_FLIGHT).contains(&compaction.revision);
        !is_certain && !lock(&self.reputs).contains(&compaction.revision)
    }
}

fn is_reput(request: &Request) -> bool {
    let Some(txn) = &request.txn else {
        return false;
    };
    txn.success.iter().any(|op| {
        matches!(&op.request, Some(request_op::Request::RequestDeleteRange(delete))
            if delete.range_end.as_ref() == [0])
    })
}

/// True for a request that changes users or roles if it succeeds.
fn is_admin(request: &Request) -> bool {
    let r = request;
    r.auth_disable.is_some()
        || r.auth_user_add.is_some()
        || r.auth_user_delete.is_some()
        || r.auth_user_change_password.is_some()
        || r.auth_user_grant_role.is_some()
        || r.auth_user_revoke_role.is_some()
        || r.auth_role_add.is_some()
        || r.auth_role_delete.is_some()
        || r.auth_role_grant_permission.is_some()
        || r.auth_role_revoke_permission.is_some()
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no client panics")
}

/// Sends `count` requests sequentially.
pub(crate) async fn work(
    shared: Arc<Shared>,
    mut generator: Generator,
    number: usize,
    count: usize,
) -> Result<()> {
    for turn in 0..count {
        let _turn = shared.turn.read().await;
        let member = generator.rng.usize(0..shared.members.len());
        generator.seen = shared.seen();
        if number == 0 && turn % 40 == 39 {
            shared.clear_alarms(member).await?;
        }
        let request = generator.request();
        let raises = request.alarm.as_ref().is_some_and(|alarm| alarm.action == 1);
        let is_suppressed = raises && shared.suppresses_alarms.load(Ordering::Relaxed);
        if is_suppressed || (generator.style.reputs && !shared.is_harmless(&request)) {
            continue;
        }
        let token = credentials(&shared, &mut generator, &request, member).await?;
        let response = shared.send(member, &request, token.as_deref()).await?;
        if matches!(response, Response::Unknown) {
            // Paces the requests while a member is down.
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    }
    Ok(())
}

/// Picks the user for a request, and a fresh or stale token of that user.
async fn credentials(
    shared: &Shared,
    generator: &mut Generator,
    request: &Request,
    member: usize,
) -> Result<Option<String>> {
    let is_plain = request.put.is_some() || request.txn.is_some() || request.delete_range.is_some();
    let user = match generator.rng.u32(0..100) {
        0..7 => return Ok(None),
        10..45 if is_plain => "u",
        45..75 if is_plain => "v",
        10..15 => "u",
        15..18 => USERS[3],
        _ => "root",
    };
    // Some versions reject a token while auth is disabled, and the request then never reaches the
    // log.
    if !shared.is_auth_on.load(Ordering::Relaxed) && generator.chance(90) {
        return Ok(None);
    }
    let is_stale = generator.chance(20);
    let age = if is_stale { generator.rng.usize(1..4) } else { 0 };
    let has_none = shared.token(user, 0).is_none();
    if has_none || (!is_stale && shared.is_outdated(user)) || generator.chance(3) {
        shared.login(member, user).await?;
    }
    Ok(shared.token(user, age))
}
