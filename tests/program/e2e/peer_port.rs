//! Tests that etcd-syncer's peer port keeps serving the primary when the standby or the network
//! fails.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Result, ensure};
use etcd_syncer_harness::program::assert_contains_all;
use etcd_syncer_harness::{
    Cluster, PATIENCE, Pair, Source, Syncer, Version, attach_within, clusters, eventually,
    free_port, http_get, primary_args, wait_in_sync, wait_phase, wait_same_keys_and_values,
};
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

/// etcd raises the cluster version only when every member, including learners, reports the new
/// version.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn primary_upgrade_completes_while_the_standby_is_down() -> Result<()> {
    let mut pair = Pair::start(Version::V3_5, Version::V3_6).await?;
    pair.standby.kill(0)?;
    // Restart the instance: one that is already replicating keeps its peer port open anyway.
    pair.syncer.respawn()?;
    wait_phase(&mut pair.syncer, "contacting").await?;
    pair.primary.restart_as(0, Version::V3_6).await?;
    let address = pair.primary.client_endpoints()[0].replace("http://", "");
    eventually("the cluster runs 3.6", PATIENCE, async || {
        let response = http_get(&address, "/version").await?;
        ensure!(response.body.contains(r#""etcdcluster":"3.6.0""#), "{response:?}");
        Ok(())
    })
    .await?;
    pair.standby.restart(0).await?;
    pair.primary.client().await?.put("a", "b", None).await?;
    wait_same_keys_and_values(&pair.primary, &pair.standby, PATIENCE).await
}

/// Proxies connections to `to`. Once `is_dropping` is set, drops the responses on existing
/// connections; new connections work.
async fn proxy(listener: TcpListener, to: String, is_dropping: Arc<AtomicBool>) -> Result<()> {
    loop {
        let (member, _) = listener.accept().await?;
        let Ok(instance) = TcpStream::connect(&to).await else {
            continue;
        };
        let is_new = is_dropping.load(Ordering::Relaxed);
        let (from_member, to_member) = member.into_split();
        let (from_instance, to_instance) = instance.into_split();
        let never = Arc::<AtomicBool>::default();
        let back = if is_new { Arc::clone(&never) } else { Arc::clone(&is_dropping) };
        tokio::spawn(pump(from_member, to_instance, never));
        tokio::spawn(pump(from_instance, to_member, back));
    }
}

async fn pump(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    is_lost: Arc<AtomicBool>,
) -> Result<()> {
    let mut bytes = vec![0; 64 << 10];
    loop {
        let count = from.read(&mut bytes).await?;
        if is_lost.load(Ordering::Relaxed) {
            if count == 0 {
                // The close is dropped as well.
                std::future::pending::<()>().await;
            }
            continue;
        }
        if count == 0 {
            return Ok(());
        }
        to.write_all(&bytes[..count]).await?;
    }
}

/// Simulates a restarted firewall, which drops what etcd-syncer sends on existing connections.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connection_that_drops_acknowledgements_is_replaced() -> Result<()> {
    // Later patches have a read timeout, and replace the connection themselves.
    let primary = Cluster::builder(Version::V3_6).patch(17).start().await?;
    let standby = Cluster::builder(Version::V3_6).start().await?;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let proxy_url = format!("http://{}", listener.local_addr()?);
    let builder = Syncer::builder(&primary, &standby)?.advertise(proxy_url);
    let is_dropping = Arc::<AtomicBool>::default();
    let to = builder.listen_url().replace("http://", "");
    tokio::spawn(proxy(listener, to, Arc::clone(&is_dropping)));
    let (syncer, _) = attach_within(&primary, builder, PATIENCE).await?;
    primary.client().await?.put("first", "", None).await?;
    wait_same_keys_and_values(&primary, &standby, PATIENCE).await?;
    is_dropping.store(true, Ordering::Relaxed);
    // More entries than a leader sends without an acknowledgement.
    let mut client = primary.client().await?;
    for number in 0..700 {
        client.put(format!("{number}"), "", None).await?;
    }
    wait_same_keys_and_values(&primary, &standby, PATIENCE).await?;
    syncer.wait_logged("acks-lost").await?;
    client.put("last", "", None).await?;
    wait_same_keys_and_values(&primary, &standby, PATIENCE).await
}

/// As after a change to public addresses: the configured URLs respond, and no advertised one does.
#[tokio::test]
async fn a_learner_at_other_addresses_names_the_advertised_ones_and_the_watch() -> Result<()> {
    let (primary, standby) = clusters(Version::V3_6, Version::V3_6).await?;
    let mut client = primary.client().await?;
    client.put("key", "value", None).await?;
    let private_url = format!("http://127.0.0.1:{}", free_port()?);
    let voter = primary.member_list().await?[0].id();
    client.member_update(voter, [private_url.clone()]).await?;
    let learner_url = format!("http://127.0.0.1:{}", free_port()?);
    primary.add_learner(&learner_url).await?;
    let builder = Syncer::builder(&primary, &standby)?.source(Source::Raft);
    let builder = builder.advertise(learner_url).args(primary_args(&primary)?);
    let mut syncer = builder.spawn()?;
    let is_explained = |status: &Value| status["verdict"]["state"] == "disconnected";
    let status = syncer.wait_status("disconnected", PATIENCE, is_explained).await?;
    let reason = status["not_in_sync"].to_string();
    assert_contains_all(&reason, &[&private_url, "--source watch"])?;
    drop(syncer);
    let builder = Syncer::builder(&primary, &standby)?.source(Source::Watch);
    wait_in_sync(&mut builder.spawn()?, &primary).await.map(drop)
}
