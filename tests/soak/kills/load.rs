//! The load on the primary during the kill tests: keys, leases, users and roles. Every value is
//! unique, so that a value in the standby's history identifies its write.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use etcd_client::{
    Client, Compare, CompareOp, DeleteOptions, LeaseGrantOptions, Permission, PutOptions, Txn,
    TxnOp,
};
use etcd_syncer_harness::{Cluster, eventually};
use tokio::task::JoinSet;

use super::{Counts, root};

/// The prefix of all keys.
pub(super) const PREFIX: &str = "k/";
/// The key of the final write.
pub(super) const LAST: &str = "k/~last";
const KEYS: usize = 300;
/// Incompressible keys of about a kilobyte. They fill the ledger's journal quickly, and 8 MiB of
/// journal trigger a new base.
const LONG_KEYS: usize = 1_500;
const LONG_KEY_BYTES: usize = 1_100;
const LONG_AT_ONCE: usize = 20;
const LARGE_LEASE_KEYS: usize = 1_000;
const USERS: usize = 5;
const ROLES: usize = 3;

/// The recent passwords of each user, including replaced ones.
pub(super) type Passwords = BTreeMap<String, Vec<String>>;

/// State shared by all workers.
#[derive(Debug, Default)]
struct Shared {
    stop: AtomicBool,
    /// Whether to write long keys at full speed.
    full_speed: AtomicBool,
    /// The counter that makes values and lease ids unique.
    next: AtomicU64,
}

impl Shared {
    fn value(&self) -> String {
        format!("value {}", self.next.fetch_add(1, Ordering::Relaxed))
    }

    fn lease(&self) -> i64 {
        1_000 + i64::try_from(self.next.fetch_add(1, Ordering::Relaxed)).unwrap_or_default()
    }

    fn is_running(&self) -> bool {
        !self.stop.load(Ordering::Relaxed)
    }
}

/// Retries a request until it succeeds. Leader changes cause failures, and etcd rejects requests
/// that are in flight during a role change.
async fn retry<T>(mut send: impl AsyncFnMut() -> Result<T, etcd_client::Error>) -> Result<()> {
    eventually("the primary accepts the request", Duration::from_secs(20), async || {
        match send().await {
            Ok(_) => Ok(()),
            Err(error) if error.to_string().contains("lease already exists") => Ok(()),
            Err(error) if error.to_string().contains("lease not found") => Ok(()),
            Err(error) => Err(error.into()),
        }
    })
    .await
}

/// The running workers.
pub(super) struct Load {
    shared: Arc<Shared>,
    client: Client,
    workers: JoinSet<(&'static str, usize, Passwords)>,
}

/// A client that sends one kind of request in a loop.
struct Worker {
    client: Client,
    shared: Arc<Shared>,
    rng: fastrand::Rng,
    done: usize,
}

impl Load {
    pub(super) async fn start(primary: &Cluster, seed: u64) -> Result<Self> {
        let shared = Arc::new(Shared::default());
        let mut workers = JoinSet::new();
        for number in 0..6 {
            let worker = Worker {
                client: root(&primary.client_endpoints()).await?,
                shared: Arc::clone(&shared),
                rng: fastrand::Rng::with_seed(seed + number),
                done: 0,
            };
            match number {
                0..=2 => drop(workers.spawn(worker.keys())),
                3 => drop(workers.spawn(worker.long_keys(seed))),
                4 => drop(workers.spawn(worker.leases())),
                _ => drop(workers.spawn(worker.users())),
            }
        }
        Ok(Self { shared, client: root(&primary.client_endpoints()).await?, workers })
    }

    /// Sets whether long keys are written at full speed.
    pub(super) fn set_full_speed(&self, full_speed: bool) {
        self.shared.full_speed.store(full_speed, Ordering::Relaxed);
    }

    /// Writes about `entries` log entries as fast as possible.
    pub(super) async fn burst(&self, entries: u64) -> Result<()> {
        let mut putting = JoinSet::new();
        for number in 0..16 {
            let mut client = self.client.clone();
            let shared = Arc::clone(&self.shared);
            putting.spawn(async move {
                let mut succeeded = 0;
                for round in 0..entries.div_ceil(16) {
                    let key = format!("{PREFIX}burst/{}", (number * 7 + round) % 100);
                    succeeded += u64::from(client.put(key, shared.value(), None).await.is_ok());
                }
                succeeded
            });
        }
        let mut succeeded = 0;
        while let Some(done) = putting.join_next().await {
            succeeded += done?;
        }
        ensure!(succeeded > entries / 2, "{succeeded} of {entries} puts succeeded");
        Ok(())
    }

    /// Creates one lease with many keys and many leases with one key each, then revokes them all at
    /// once.
    pub(super) async fn create_and_revoke_leases(&self) -> Result<()> {
        let mut client = self.client.clone();
        let ids: Vec<i64> = (0..30).map(|_| self.shared.lease()).collect();
        for id in &ids {
            let granting = LeaseGrantOptions::new().with_id(*id);
            retry(async || client.lease_grant(600, Some(granting.clone())).await).await?;
            let options = PutOptions::new().with_lease(*id);
            let key = format!("{PREFIX}many/{id}");
            let _refused = client.put(key, self.shared.value(), Some(options)).await;
        }
        for some in 0..LARGE_LEASE_KEYS / 100 {
            retry(async || {
                let puts = (0..100).map(|key| {
                    let options = PutOptions::new().with_lease(ids[0]);
                    let key = format!("{PREFIX}large/{:04}", some * 100 + key);
                    TxnOp::put(key, self.shared.value(), Some(options))
                });
                let puts: Vec<TxnOp> = puts.collect();
                client.txn(Txn::new().and_then(puts)).await
            })
            .await?;
        }
        let revoking = ids.into_iter().map(|id| {
            let mut client = client.clone();
            async move { retry(async || client.lease_revoke(id).await).await }
        });
        futures_util::future::try_join_all(revoking).await?;
        Ok(())
    }

    /// Makes several user changes in quick succession.
    pub(super) async fn change_users(&self, round: u64) -> Result<()> {
        let mut auth = self.client.auth_client();
        for number in 0..4 {
            // Ignore errors, because a worker changes users concurrently.
            let name = format!("once-{round}-{number}");
            let _added = auth.user_add(name.as_str(), "password", None).await;
            let _granted = auth.user_grant_role(name.as_str(), "root").await;
        }
        for number in 0..4 {
            let _deleted = auth.user_delete(format!("once-{round}-{number}")).await;
        }
        Ok(())
    }

    /// Stops the workers and writes the final key.
    pub(super) async fn stop(mut self) -> Result<(Counts, Passwords)> {
        self.shared.stop.store(true, Ordering::Relaxed);
        let mut counts = Counts::new();
        let mut all = Passwords::new();
        while let Some(ended) = self.workers.join_next().await {
            let (what, done, passwords) = ended?;
            *counts.entry(what).or_default() += done;
            all.extend(passwords);
        }
        // Let the short leases expire first.
        tokio::time::sleep(Duration::from_secs(5)).await;
        let mut client = self.client.clone();
        retry(async || client.put(LAST, "last", None).await).await?;
        Ok((counts, all))
    }
}

impl Worker {
    /// Sends a request, counts it if it succeeds, and sleeps for `millis`. Many requests fail
    /// because of leader and role changes.
    async fn send<T>(
        &mut self,
        millis: u64,
        request: impl Future<Output = Result<T, etcd_client::Error>>,
    ) {
        match request.await {
            Ok(_) => self.done += 1,
            Err(error) if error.to_string().contains("token") => {
                let _refreshed = self.client.refresh_token().await;
            }
            Err(_) => {}
        }
        tokio::time::sleep(Duration::from_millis(millis)).await;
    }

    fn key(&mut self) -> String {
        format!("{PREFIX}{:03}", self.rng.usize(..KEYS))
    }

    /// Sends puts, deletes of keys and ranges, and nested transactions.
    async fn keys(mut self) -> (&'static str, usize, Passwords) {
        while self.shared.is_running() {
            let mut client = self.client.clone();
            let one = self.key();
            let two = self.key();
            let value = self.shared.value();
            match self.rng.u32(..10) {
                0 => self.send(30, client.delete(one, None)).await,
                1 => {
                    let end = format!("{one}~");
                    let from = &one[..one.len() - 1];
                    let range = DeleteOptions::new().with_range(end);
                    self.send(30, client.delete(from, Some(range))).await;
                }
                2..=4 if one != two => {
                    let other = self.shared.value();
                    let puts = [
                        TxnOp::put(one.as_str(), value, None),
                        TxnOp::txn(Txn::new().and_then([TxnOp::put(two.as_str(), other, None)])),
                    ];
                    let txn = Txn::new()
                        .when([Compare::version(one.as_str(), CompareOp::Greater, 0)])
                        .and_then(puts)
                        .or_else([TxnOp::delete(two, None)]);
                    self.send(30, client.txn(txn)).await;
                }
                _ => self.send(30, client.put(one, value, None)).await,
            }
        }
        ("keys", self.done, Passwords::new())
    }

    /// Sends transactions on long keys.
    async fn long_keys(mut self, seed: u64) -> (&'static str, usize, Passwords) {
        while self.shared.is_running() {
            let mut client = self.client.clone();
            let first = self.rng.usize(..LONG_KEYS);
            let ops = (0..LONG_AT_ONCE).map(|offset| {
                let number = (first + offset * 7) % LONG_KEYS;
                let mut random = fastrand::Rng::with_seed(seed * 10_000 + number as u64);
                let mut key = format!("{PREFIX}long/{number:04}/").into_bytes();
                key.extend(std::iter::repeat_with(|| random.u8(..)).take(LONG_KEY_BYTES));
                if self.rng.u8(..8) == 0 {
                    TxnOp::delete(key, None)
                } else {
                    TxnOp::put(key, self.shared.value(), None)
                }
            });
            let ops: Vec<TxnOp> = ops.collect();
            let pause = if self.shared.full_speed.load(Ordering::Relaxed) { 2 } else { 100 };
            self.send(pause, client.txn(Txn::new().and_then(ops))).await;
        }
        ("transactions of long keys", self.done, Passwords::new())
    }

    /// Grants, uses and revokes leases, and lets some expire.
    async fn leases(mut self) -> (&'static str, usize, Passwords) {
        let mut held = Vec::new();
        while self.shared.is_running() {
            let mut client = self.client.clone();
            match self.rng.u32(..6) {
                0 => {
                    let id = self.shared.lease();
                    let ttl = if self.rng.bool() { 2 } else { 600 };
                    let options = LeaseGrantOptions::new().with_id(id);
                    self.send(40, client.lease_grant(ttl, Some(options))).await;
                    held.push(id);
                }
                1 if held.len() > 5 => {
                    let id = held.swap_remove(self.rng.usize(..held.len()));
                    self.send(40, client.lease_revoke(id)).await;
                }
                _ => {
                    // The lease may have expired, in which case etcd rejects the put.
                    let key = format!("{PREFIX}leased/{:02}", self.rng.u8(..60));
                    let id = self.rng.choice(&held).copied().unwrap_or_default();
                    let options = PutOptions::new().with_lease(id);
                    let value = self.shared.value();
                    self.send(40, client.put(key, value, Some(options))).await;
                }
            }
        }
        ("leases", self.done, Passwords::new())
    }

    /// Adds, changes and deletes users and roles.
    async fn users(mut self) -> (&'static str, usize, Passwords) {
        let mut passwords = Passwords::new();
        while self.shared.is_running() {
            let mut auth = self.client.auth_client();
            let name = format!("user-{}", self.rng.usize(..USERS));
            let role = format!("role-{}", self.rng.usize(..ROLES));
            let password = self.shared.value();
            let known = passwords.entry(name.clone()).or_default();
            match self.rng.u32(..9) {
                0 => self.send(200, auth.user_delete(name)).await,
                1 | 2 => {
                    known.push(password.clone());
                    self.send(200, auth.user_add(name, password, None)).await;
                }
                3 | 4 => {
                    known.push(password.clone());
                    self.send(200, auth.user_change_password(name, password)).await;
                }
                5 => self.send(200, auth.user_grant_role(name, role)).await,
                6 => self.send(200, auth.user_revoke_role(name, role)).await,
                7 if self.rng.bool() => self.send(200, auth.role_delete(role)).await,
                7 => self.send(200, auth.role_add(role)).await,
                _ => {
                    let _added = auth.role_add(role.as_str()).await;
                    let of = format!("{PREFIX}{:02}", self.rng.u8(..100));
                    let permission = Permission::read_write(of).with_prefix();
                    let granting = auth.role_grant_permission(role, permission);
                    self.send(200, granting).await;
                }
            }
        }
        for known in passwords.values_mut() {
            known.drain(..known.len().saturating_sub(4));
        }
        ("users and roles", self.done, passwords)
    }
}
