//! A randomized test of a shared standby: a stream from etcd, a stream from ZooKeeper and a direct
//! client all write the same keys.
//!
//! Each value starts with its writer's letter. The shared cluster's history shows the author of
//! each revision, because a stream writes its checkpoint in the same transaction.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_client::{
    Client, Compare, CompareOp, DeleteOptions, PutOptions, Txn, TxnOp, WatchOptions, WatchStream,
};
use tokio::time::{sleep, timeout};

use super::super::{META_PREFIX, Syncer, Version, attach_within, eventually};
use super::{
    Kind, Nodes, PATIENCE, Tree, ZooKeeper, create, delete, etcd, keys, set, stream, wait_in_sync,
};
use crate::TcpProxy;

const PREFIX: &str = "/dubbo/";
const NAMES: u8 = 60;
const OPERATIONS_PER_ROUND: usize = 150;
const MARKER: &str = "marker";

#[derive(Debug, Default)]
pub struct Tally {
    rounds: usize,
    operations: usize,
    kills: usize,
    /// The number of changes to shared keys, by stream.
    changes: BTreeMap<char, usize>,
}

struct Writers {
    random: fastrand::Rng,
    nodes: Nodes,
    primary: Client,
    shared: Client,
    history: WatchStream,
    in_zookeeper: Tree,
    by_hand: Tree,
    lease: i64,
    tally: Tally,
}

/// Runs rounds for at least `time`. Fails if a key is lost, or is changed by the wrong writer.
pub async fn three_writers(version: Version, seed: u64, time: Duration) -> Result<Tally> {
    let (zookeeper, primary, shared) =
        tokio::try_join!(ZooKeeper::start("3.9"), etcd(version), etcd(version))?;
    let mut nodes = zookeeper.client().await?;
    let mut client = shared.client().await?;
    nodes.add(&["/dubbo"]).await?;
    let everything = WatchOptions::new().with_all_keys().with_prev_key().with_start_revision(1);
    let history = client.watch("", Some(everything)).await?;
    let relay = TcpProxy::to(&zookeeper.connect_string()).await?;
    let from_zookeeper = stream(&relay.address, &shared)?.stream("z").args(["--hold-deletions=0s"]);
    let from_etcd = Syncer::builder(&primary, &shared)?.stream("e").args([
        "--shared",
        "--include-prefix",
        PREFIX,
    ]);
    let mut streams =
        [from_zookeeper.spawn()?, attach_within(&primary, from_etcd, PATIENCE).await?.0];
    let mut writers = Writers {
        random: fastrand::Rng::with_seed(seed),
        nodes,
        primary: primary.client().await?,
        shared: client,
        history,
        in_zookeeper: Tree::new(),
        by_hand: Tree::new(),
        lease: 1,
        tally: Tally::default(),
    };
    writers.grant().await?;
    let started = Instant::now();
    while started.elapsed() < time {
        for _ in 0..OPERATIONS_PER_ROUND {
            match writers.random.usize(..2_000) {
                victim @ 0..2 => {
                    streams[victim].respawn()?;
                    writers.tally.kills += 1;
                }
                2..12 => relay.cut(),
                // Sleep only occasionally, so that the writers race during the bursts in between.
                12..400 => sleep(Duration::from_millis(100)).await,
                _ => {}
            }
            writers.operate().await?;
        }
        for stream in &mut streams {
            wait_in_sync(stream).await?;
        }
        let settled = writers.settle().await;
        settled.with_context(|| format!("seed {seed}, {:?}", writers.tally))?;
        writers.tally.rounds += 1;
    }
    ensure!(writers.tally.changes.len() == 2, "{:?}", writers.tally);
    Ok(writers.tally)
}

impl Writers {
    async fn grant(&mut self) -> Result<()> {
        self.lease = self.primary.lease_grant(3_600, None).await?.id();
        Ok(())
    }

    async fn operate(&mut self) -> Result<()> {
        self.tally.operations += 1;
        let key = format!("{PREFIX}{:02}", self.random.u8(..NAMES));
        let (key, ten_keys) = (key.as_str(), &key[..key.len() - 1]);
        let [z, e, p] = ['z', 'e', 'p'].map(|writer| format!("{writer}{}", self.tally.operations));
        let primary = &mut self.primary;
        let range = Some(DeleteOptions::new().with_prefix());
        match self.random.u8(..100) {
            0..18 if self.in_zookeeper.remove(key).is_some() => {
                self.nodes.send([delete(key)]).await?
            }
            0..36 => {
                let request = match self.in_zookeeper.insert(key.to_owned(), z.clone()) {
                    Some(_) => set(key, &z),
                    None => create(key, &z, Kind::Ephemeral),
                };
                self.nodes.send([request]).await?;
            }
            36..52 => drop(primary.put(key, e, None).await?),
            52..58 => {
                drop(primary.put(key, e, Some(PutOptions::new().with_lease(self.lease))).await?)
            }
            58..68 => drop(primary.delete(key, None).await?),
            68 => drop(primary.delete(ten_keys, range).await?),
            69 => {
                primary.lease_revoke(self.lease).await?;
                self.grant().await?;
            }
            70..76 => {
                // Evaluated against another writer's value in the standby, this would take the
                // other branch.
                let txn = Txn::new()
                    .when([Compare::value(key, CompareOp::Less, "f")])
                    .and_then([TxnOp::put(key, "", Some(PutOptions::new().with_ignore_value()))])
                    .or_else([TxnOp::put(key, e, None)]);
                primary.txn(txn).await?;
            }
            76..84 => {
                self.shared.put(key, p.as_str(), None).await?;
                self.by_hand.insert(key.to_owned(), p);
            }
            84 => {
                self.shared.delete(ten_keys, range).await?;
                self.by_hand.retain(|key, _| !key.starts_with(ten_keys));
            }
            _ => {
                self.shared.delete(key, None).await?;
                self.by_hand.remove(key);
            }
        }
        Ok(())
    }

    /// Waits until the keys are correct and no stream has changed one for half a second.
    async fn settle(&mut self) -> Result<()> {
        for _ in 0..10 {
            eventually("the keys are right", PATIENCE, async || self.compare().await).await?;
            self.audit().await?;
            sleep(Duration::from_millis(500)).await;
            if self.audit().await? == 0 && self.compare().await.is_ok() {
                return Ok(());
            }
        }
        anyhow::bail!("the streams do not come to rest")
    }

    async fn compare(&self) -> Result<()> {
        let found = keys(&self.shared, PREFIX).await?;
        let in_primary = keys(&self.primary, PREFIX).await?;
        for key in (0..NAMES).map(|name| format!("{PREFIX}{name:02}")) {
            let allowed =
                match (self.by_hand.get(&key), self.in_zookeeper.get(&key), in_primary.get(&key)) {
                    (None, z, e) => [z.or(e), e.or(z)],
                    (by_hand, ..) => [by_hand; 2],
                };
            let found = found.get(&key);
            ensure!(allowed.contains(&found), "{key} is {found:?}, not one of {allowed:?}");
        }
        Ok(())
    }

    /// Checks the history since the last call, and returns the number of changes by streams.
    async fn audit(&mut self) -> Result<usize> {
        self.shared.put(MARKER, "", None).await?;
        let mut author = ('p', 0);
        let mut changes = 0;
        let mut is_over = false;
        while !is_over {
            let response = timeout(PATIENCE, self.history.message()).await??;
            for event in response.context("the watch has ended")?.events() {
                let kv = event.kv().context("an event without a key")?;
                let key = kv.key_str()?;
                let revision = kv.mod_revision();
                is_over |= key == MARKER;
                if let Some(record) = kv.key().strip_prefix(AsRef::<[u8]>::as_ref(META_PREFIX)) {
                    author = (char::from(record[0]), revision);
                } else if key.starts_with(PREFIX) && author.1 == revision {
                    let previous = event.prev_kv().map(|kv| char::from(kv.value()[0]));
                    ensure!(
                        previous.is_none_or(|earlier| earlier == author.0),
                        "{author:?} changed {key} of {previous:?}"
                    );
                    *self.tally.changes.entry(author.0).or_default() += 1;
                    changes += 1;
                }
            }
        }
        Ok(changes)
    }
}
