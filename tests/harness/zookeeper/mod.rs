//! Test support for the ZooKeeper source: real ensembles (`servers`), a client that writes
//! (`nodes`), a test with three concurrent writers (`writers`), and helpers that start a stream
//! into etcd and wait for its results.

mod nodes;
mod servers;
mod writers;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, ensure};
use etcd_client::{Client, GetOptions};
use serde_json::Value;

pub use nodes::{Kind, Nodes, create, create_private, delete, provider, restrict, set};
pub use servers::{ZooKeeper, jars, java};
pub use writers::three_writers;

use super::{Cluster, Source, Syncer, SyncerBuilder, Version, eventually};

pub const PATIENCE: Duration = Duration::from_secs(120);

/// ZooKeeper paths or etcd keys, with their data.
pub type Tree = BTreeMap<String, String>;

pub async fn etcd(version: Version) -> Result<Cluster> {
    Cluster::builder(version).start().await
}

pub fn stream(servers: &str, etcd: &Cluster) -> Result<SyncerBuilder> {
    let builder = Syncer::builder(etcd, etcd)?.source(Source::Raft).primary_peer_urls(Vec::new());
    Ok(builder.env("ETCD_SYNCER_ZOOKEEPER_SERVERS", servers))
}

pub async fn keys(client: &Client, prefix: &str) -> Result<Tree> {
    let mut kv = client.kv_client().max_decoding_message_size(usize::MAX);
    let found = kv.get(prefix, Some(GetOptions::new().with_prefix())).await?;
    found
        .kvs()
        .iter()
        .map(|kv| Ok((kv.key_str()?.to_owned(), kv.value_str()?.to_owned())))
        .collect()
}

/// Waits until the keys that start with a slash are exactly `expected`.
pub async fn wait_keys(etcd: &Cluster, expected: &Tree) -> Result<()> {
    let client = etcd.client().await?;
    eventually("etcd has the expected keys", PATIENCE, async || {
        let found = keys(&client, "/").await?;
        let all = found.keys().chain(expected.keys());
        let wrong: Vec<_> =
            all.filter(|key| found.get(*key) != expected.get(*key)).take(5).collect();
        ensure!(wrong.is_empty(), "{} keys for {}; wrong: {wrong:?}", found.len(), expected.len());
        Ok(())
    })
    .await
}

pub async fn wait_in_sync(syncer: &mut Syncer) -> Result<Value> {
    syncer.wait_status("in sync", PATIENCE, |status| status["not_in_sync"].is_null()).await
}

/// Waits until the stream is not in sync with a message that contains `reason`, and returns the
/// whole message.
pub async fn wait_reason(syncer: &mut Syncer, reason: &str) -> Result<String> {
    let text = |status: &Value| status["not_in_sync"].as_str().unwrap_or_default().to_owned();
    let status = syncer.wait_status(reason, PATIENCE, |status| text(status).contains(reason));
    Ok(text(&status.await?))
}
