//! Times each kill of the kill tests, and determines which activity it interrupted: from the
//! standby's metadata right after the kill where possible, and otherwise from the instance's status
//! right before it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_client::{Client, GetOptions, WatchOptions};
use etcd_syncer_harness::{Syncer, permissions_once_open};
use etcd_syncer_model::ledger::checkpoint::{Checkpoint, Phase};
use etcd_syncer_model::pipeline::reserved;
use serde_json::Value;
use tokio::sync::watch;

use super::Counts;
use super::load::Load;

const STREAM: &str = "test";
/// etcd-syncer's own user in the standby.
const SYNCER_USER: &str = "etcd-syncer";
/// How long to wait for a targeted activity, which may never occur.
const TARGET_TIMEOUT: Duration = Duration::from_secs(15);
const ENTRIES_BEHIND: u64 = 50;

/// The activity that a kill targets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    /// A random time.
    Any,
    /// Before the instance's first write.
    Starting,
    /// While the instance replays a backlog.
    CatchingUp,
    /// While a snapshot is being installed.
    Installing,
    /// While a new base of the ledger is being written.
    Base,
    /// While leases are revoked: one with many keys, and many with one key.
    Leases,
    /// While users change.
    Users,
}

impl Target {
    /// The target of kill `number`. Two consecutive kills target the same installation.
    pub(super) fn of(number: usize) -> Self {
        match number % 12 {
            3 => Self::CatchingUp,
            5 | 6 => Self::Installing,
            8 => Self::Base,
            9 => Self::Leases,
            10 => Self::Users,
            11 => Self::Starting,
            _ => Self::Any,
        }
    }
}

/// The latest state of the standby's metadata keys.
#[derive(Clone, Debug, Default)]
struct Latest {
    checkpoint: Option<Checkpoint>,
    /// The highest ledger generation for which a base chunk was written.
    chunk: u64,
}

impl Latest {
    /// Whether an instance other than `writer` has written a batch of an installation, and not
    /// merely claimed the stream.
    fn installs(&self, writer: u64) -> bool {
        self.checkpoint.as_ref().is_some_and(|found| {
            found.phase != Phase::Streaming && found.writer != writer && found.batch > 0
        })
    }

    fn writes_base(&self) -> bool {
        let checkpoint = self.checkpoint.as_ref();
        checkpoint.is_some_and(|found| self.chunk > found.ledger.generation)
    }
}

/// Watches the standby's reserved keys.
#[derive(Debug)]
pub(super) struct Observer(watch::Receiver<Latest>);

fn generation(key: &[u8]) -> Option<u64> {
    let text = std::str::from_utf8(key).ok()?;
    let (_, rest) = text.split_once("/ledger/base/")?;
    u64::from_str_radix(rest.split('/').next()?, 16).ok()
}

impl Observer {
    pub(super) async fn start(standby: &Client) -> Result<Self> {
        let mut client = standby.watch_client().max_decoding_message_size(1 << 30);
        let checkpoint = reserved::checkpoint_key(STREAM);
        let first = stored(standby).await?;
        let (latest_in, latest) = watch::channel(Latest { checkpoint: Some(first), chunk: 0 });
        let options = WatchOptions::new().with_prefix();
        let mut stream = client.watch(reserved::stream_prefix(STREAM), Some(options)).await?;
        tokio::spawn(async move {
            while let Ok(Some(response)) = stream.message().await {
                latest_in.send_modify(|latest| {
                    for kv in response.events().iter().filter_map(|event| event.kv()) {
                        if kv.key() == checkpoint {
                            latest.checkpoint = Checkpoint::decode(kv.value()).ok();
                        } else if let Some(chunk) = generation(kv.key()) {
                            latest.chunk = latest.chunk.max(chunk);
                        }
                    }
                });
            }
        });
        Ok(Self(latest))
    }

    /// The id of the instance that last wrote the checkpoint.
    pub(super) fn writer(&self) -> u64 {
        let latest = self.0.borrow();
        latest.checkpoint.as_ref().map_or(0, |found| found.writer)
    }

    async fn wait(&self, accepts: impl Fn(&Latest) -> bool) {
        let mut latest = self.0.clone();
        let waiting = latest.wait_for(|latest| accepts(latest));
        // After a timeout the instance is killed anyway; the counts show which activities were
        // missed.
        let _reached = tokio::time::timeout(TARGET_TIMEOUT, waiting).await;
    }

    /// Returns the activities that the kill interrupted. `writer` is the checkpoint's writer from
    /// before the killed instance started.
    pub(super) async fn interrupted(
        &self,
        primary: &Client,
        standby: &Client,
        status: Option<&Value>,
        writer: u64,
    ) -> Result<BTreeSet<&'static str>> {
        let mut found = BTreeSet::new();
        let checkpoint = stored(standby).await?;
        let options = GetOptions::new().with_prefix().with_keys_only();
        let bases = reserved::stream_prefix(STREAM) + "ledger/base/";
        let chunks = standby.kv_client().get(bases, Some(options)).await?;
        let mut chunks = chunks.kvs().iter().filter_map(|kv| generation(kv.key()));
        let current = checkpoint.ledger.generation;
        let has_old_chunks = chunks.clone().any(|chunk| chunk < current);
        let has_new_chunks = chunks.any(|chunk| chunk > current);
        let (phase, lag) = status.map_or((None, None), |status| {
            (status["phase"].as_str(), status["lag"]["entries"].as_u64())
        });
        let is_streaming = checkpoint.phase == Phase::Streaming;
        let is_receiving = status.is_some_and(|s| s["snapshot"]["stage"] == "receiving");
        let (primary_users, standby_users) = users(primary, standby).await?;
        let hits = [
            ("starting", checkpoint.writer == writer),
            ("streaming", phase == Some("streaming") && lag <= Some(ENTRIES_BEHIND)),
            ("catching up", phase == Some("streaming") && lag > Some(ENTRIES_BEHIND)),
            ("receiving a snapshot", is_receiving),
            ("installing", !is_streaming && checkpoint.writer != writer),
            ("a base half written", has_new_chunks),
            ("an old base half deleted", has_old_chunks),
            ("users pending", is_streaming && primary_users != standby_users),
        ];
        found.extend(hits.into_iter().filter(|(_, hit)| *hit).map(|(what, _)| what));
        Ok(found)
    }
}

/// Reads the standby's checkpoint.
async fn stored(standby: &Client) -> Result<Checkpoint> {
    let key = reserved::checkpoint_key(STREAM);
    let found = standby.kv_client().get(key.as_ref(), None).await?;
    let found = found.kvs().first().context("no checkpoint")?;
    Ok(Checkpoint::decode(found.value())?)
}

/// A cluster's auth state: the roles of each user, and the permissions of each role.
type AuthState = (BTreeMap<String, Vec<String>>, BTreeMap<String, Vec<String>>);

async fn store(client: &Client) -> Result<AuthState> {
    let mut auth = client.auth_client();
    let mut store = AuthState::default();
    for user in auth.user_list().await?.users() {
        // The user may have been deleted since the listing.
        if let Ok(found) = auth.user_get(user.as_str()).await {
            let mut roles = found.roles().to_vec();
            roles.sort_unstable();
            store.0.insert(user.clone(), roles);
        }
    }
    for role in auth.role_list().await?.roles() {
        if let Ok(found) = auth.role_get(role.as_str()).await {
            store.1.insert(role.clone(), permissions_once_open(&found.permissions()));
        }
    }
    Ok(store)
}

/// The users and roles of both clusters, without etcd-syncer's own user.
pub(super) async fn users(primary: &Client, standby: &Client) -> Result<(AuthState, AuthState)> {
    let primary_users = store(primary).await?;
    let mut standby_users = store(standby).await?;
    standby_users.0.remove(SYNCER_USER);
    Ok((primary_users, standby_users))
}

async fn wait_status(syncer: &Syncer, accepts: impl Fn(&Value) -> bool) {
    let waiting = async {
        while !syncer.status().await.is_ok_and(|status| accepts(&status)) {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    let _reached = tokio::time::timeout(TARGET_TIMEOUT, waiting).await;
}

async fn wait_streaming(syncer: &Syncer) {
    let is_close = |status: &Value| {
        status["phase"] == "streaming"
            && status["raft"]["durable"].as_u64() > Some(0)
            && status["lag"]["entries"].as_u64() <= Some(ENTRIES_BEHIND)
    };
    wait_status(syncer, is_close).await;
}

/// Returns when it is time to kill: after `delay` for a random kill, or about `jitter` after the
/// targeted activity starts.
pub(super) async fn wait_for_target(
    target: Target,
    (delay, jitter): (Duration, Duration),
    syncer: &Syncer,
    observer: &Observer,
    load: &Load,
) -> Result<()> {
    match target {
        Target::Any => tokio::time::sleep(delay).await,
        Target::Starting => {
            let is_starting =
                |status: &Value| status["phase"] == "contacting" || status["phase"] == "joining";
            wait_status(syncer, is_starting).await;
            tokio::time::sleep(jitter).await;
        }
        Target::CatchingUp => {
            let is_behind = |status: &Value| {
                status["phase"] == "streaming"
                    && status["batches"]["written"].as_u64() > Some(0)
                    && status["lag"]["entries"].as_u64() > Some(ENTRIES_BEHIND)
            };
            wait_status(syncer, is_behind).await;
        }
        Target::Installing => {
            let writer = observer.writer();
            observer.wait(|latest| latest.installs(writer)).await;
            tokio::time::sleep(jitter).await;
        }
        Target::Base => {
            load.set_full_speed(true);
            observer.wait(Latest::writes_base).await;
            load.set_full_speed(false);
            tokio::time::sleep(jitter / 3).await;
        }
        Target::Leases => {
            wait_streaming(syncer).await;
            load.create_and_revoke_leases().await?;
            tokio::time::sleep(jitter).await;
        }
        Target::Users => {
            wait_streaming(syncer).await;
            let round = u64::try_from(delay.as_nanos())?;
            tokio::select! {
                done = load.change_users(round) => done?,
                () = tokio::time::sleep(delay / 10) => {}
            }
        }
    }
    Ok(())
}

/// How often each activity was interrupted.
#[derive(Debug, Default)]
pub(super) struct Hits {
    counts: Counts,
    was_installing: bool,
}

impl Hits {
    pub(super) fn record(&mut self, found: &BTreeSet<&'static str>) {
        for what in found {
            *self.counts.entry(what).or_default() += 1;
        }
        let installing = found.contains("installing");
        if installing && self.was_installing {
            *self.counts.entry("installing twice in a row").or_default() += 1;
        }
        self.was_installing = installing;
    }

    pub(super) fn ensure_all(&self) -> Result<()> {
        for what in [
            "starting",
            "streaming",
            "catching up",
            "installing",
            "installing twice in a row",
            "a base half written",
            "users pending",
        ] {
            ensure!(self.counts.contains_key(what), "{what} was never hit: {self:?}");
        }
        Ok(())
    }
}
