//! The demo's application: a worker that holds a lock and watches orders, and a producer that
//! writes them. Both use etcd's ordinary API, and reconnect after any error.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_client::{Client, Compare, CompareOp, KeyValue, LockOptions, Txn, TxnOp, WatchOptions};
use etcd_syncer_harness::connect;
use tokio::sync::watch::{Receiver, Sender};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

pub(crate) const LOCK: &str = "locks/worker";
pub(crate) const ORDERS: &str = "orders/";
pub(crate) const LEASE_TTL: i64 = 10;

const RENEWAL_PERIOD: Duration = Duration::from_secs(1);
const RESPONSE_WITHIN: Duration = Duration::from_secs(1);
const ORDER_PERIOD: Duration = Duration::from_millis(10);
const RETRY_PERIOD: Duration = Duration::from_millis(50);

/// The key of an order, and the revision that created the key.
pub(crate) type Order = (String, i64);

/// The responses that the clients have received.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// The producer's acknowledged writes.
    pub(crate) written: Vec<Order>,
    /// The events of the worker's watch.
    pub(crate) watched: Vec<Order>,
    /// The watch resumes after this revision.
    pub(crate) watched_up_to: i64,
    /// The reason, if etcd cancelled the watch.
    pub(crate) cancelled: Option<String>,
    /// The id of the cluster that last renewed the worker's lease.
    pub(crate) renewed_by: u64,
}

#[derive(Clone, Debug, Default)]
struct Shared(Arc<Mutex<Progress>>);

impl Shared {
    fn get(&self) -> MutexGuard<'_, Progress> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The running clients, which are aborted on drop.
pub(crate) struct Clients {
    /// The worker's lock key, as the primary stored it.
    pub(crate) lock: KeyValue,
    progress: Shared,
    endpoints: Sender<Vec<String>>,
    watch_endpoints: Sender<Vec<String>>,
    _tasks: JoinSet<()>,
}

impl Clients {
    pub(crate) async fn start(urls: Vec<String>) -> Result<Self> {
        let lock = acquire_lock(connect(&urls).await?).await?;
        let lease = lock.lease();
        let progress = Shared::default();
        progress.get().watched_up_to = lock.create_revision();
        let endpoints = Sender::new(urls.clone());
        let watch_endpoints = Sender::new(urls);
        let mut tasks = JoinSet::new();
        let all = || progress.clone();
        let renew = move |client, progress| renew(client, progress, lease);
        tasks.spawn(reconnect(endpoints.subscribe(), all(), renew));
        tasks.spawn(reconnect(endpoints.subscribe(), all(), produce));
        tasks.spawn(reconnect(watch_endpoints.subscribe(), all(), watch));
        Ok(Self { lock, progress, endpoints, watch_endpoints, _tasks: tasks })
    }

    pub(crate) fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.get()
    }

    /// Closes the watch's connection until [`Self::move_to`].
    pub(crate) fn disconnect_watch(&self) {
        self.watch_endpoints.send_replace(Vec::new());
    }

    /// Closes all connections and opens new ones to `urls`, as a load balancer would.
    pub(crate) fn move_to(&self, urls: Vec<String>) {
        self.endpoints.send_replace(urls.clone());
        self.watch_endpoints.send_replace(urls);
    }
}

/// Waits for the lock with a new lease, and returns the lock key.
pub(crate) async fn acquire_lock(mut client: Client) -> Result<KeyValue> {
    let lease = client.lease_grant(LEASE_TTL, None).await?.id();
    let options = LockOptions::new().with_lease(lease);
    let lock = client.lock(LOCK, Some(options)).await?;
    read_key(&client, lock.key()).await
}

pub(crate) async fn read_key(client: &Client, key: &[u8]) -> Result<KeyValue> {
    let found = client.kv_client().get(key, None).await?.take_kvs().pop();
    found.with_context(|| format!("key {} does not exist", key.escape_ascii()))
}

/// Runs `session` on a new connection whenever it fails or the endpoints change.
async fn reconnect<F: Future<Output = Result<()>>>(
    mut endpoints: Receiver<Vec<String>>,
    progress: Shared,
    session: impl Fn(Client, Shared) -> F,
) {
    loop {
        let urls = endpoints.borrow_and_update().clone();
        if let Ok(client) = connect(&urls).await {
            tokio::select! {
                _ = session(client, progress.clone()) => {}
                _ = endpoints.changed() => {}
            }
        }
        sleep(RETRY_PERIOD).await;
    }
}

async fn renew(mut client: Client, progress: Shared, lease: i64) -> Result<()> {
    let (mut keeper, mut responses) = client.lease_keep_alive(lease).await?;
    loop {
        keeper.keep_alive().await?;
        let response = timeout(RESPONSE_WITHIN, responses.message()).await??;
        let response = response.context("the connection was closed")?;
        ensure!(response.ttl() > 0, "the lease has expired");
        progress.get().renewed_by = response.header().context("no header")?.cluster_id();
        sleep(RENEWAL_PERIOD).await;
    }
}

async fn produce(mut client: Client, progress: Shared) -> Result<()> {
    loop {
        let key = format!("{ORDERS}{:06}", progress.get().written.len() + 1);
        // A write without a response may have been applied, so a retry must not write again.
        let create = Txn::new()
            .when([Compare::version(key.as_str(), CompareOp::Equal, 0)])
            .and_then([TxnOp::put(key.as_str(), "new", None)]);
        let response = timeout(RESPONSE_WITHIN, client.txn(create)).await??;
        let revision = match response.succeeded() {
            true => response.header().context("no header")?.revision(),
            false => read_key(&client, key.as_bytes()).await?.create_revision(),
        };
        progress.get().written.push((key, revision));
        sleep(ORDER_PERIOD).await;
    }
}

async fn watch(mut client: Client, progress: Shared) -> Result<()> {
    let next = progress.get().watched_up_to + 1;
    let options = WatchOptions::new().with_prefix().with_start_revision(next);
    let mut stream = client.watch(ORDERS, Some(options)).await?;
    while let Some(response) = stream.message().await? {
        let mut progress = progress.get();
        if response.canceled() {
            let reason = response.cancel_reason();
            let compacted = response.compact_revision();
            progress.cancelled = Some(format!("{reason:?}, compact revision {compacted}"));
        }
        for kv in response.events().iter().filter_map(|event| event.kv()) {
            let order = (kv.key_str()?.to_owned(), kv.mod_revision());
            progress.watched.push(order);
            progress.watched_up_to = kv.mod_revision();
        }
    }
    Ok(())
}
