//! Tests that etcd-syncer's peer port keeps serving the primary when the standby or the network
//! fails.

use std::sync::Arc;

use anyhow::{Result, ensure};
use etcd_syncer_harness::program::assert_contains_all;
use etcd_syncer_harness::{
    Cluster, PATIENCE, Pair, Source, Syncer, TcpProxy, Version, attach_within, clusters,
    eventually, free_port, http_get, primary_args, wait_in_sync, wait_phase,
    wait_same_keys_and_values,
};
use serde_json::Value;
use tokio::io::{AsyncWriteExt as _, copy, sink};
use tokio::net::TcpStream;
use tokio::sync::Notify;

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

/// Forwards a connection until `restart`. From then on, what the instance sends is dropped, and so
/// is its close.
async fn firewall(
    mut member: TcpStream,
    mut instance: TcpStream,
    restart: Arc<Notify>,
) -> Result<()> {
    let (mut from_member, mut to_member) = member.split();
    let (mut from_instance, mut to_instance) = instance.split();
    let requests = async {
        let _ended = copy(&mut from_member, &mut to_instance).await;
        to_instance.shutdown().await
    };
    let responses = async {
        tokio::select! {
            _ended = copy(&mut from_instance, &mut to_member) => return to_member.shutdown().await,
            () = restart.notified() => {}
        }
        let _ended = copy(&mut from_instance, &mut sink()).await;
        std::future::pending().await
    };
    let _closed = tokio::join!(requests, responses);
    Ok(())
}

/// Simulates a restarted firewall, which drops what etcd-syncer sends on existing connections.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connection_that_drops_acknowledgements_is_replaced() -> Result<()> {
    // Later patches have a read timeout, and replace the connection themselves.
    let primary = Cluster::builder(Version::V3_6).patch(17).start().await?;
    let standby = Cluster::builder(Version::V3_6).start().await?;
    let builder = Syncer::builder(&primary, &standby)?;
    let restart = Arc::new(Notify::new());
    let shared = Arc::clone(&restart);
    let forward = move |member, instance| firewall(member, instance, Arc::clone(&shared));
    let proxy = TcpProxy::with(&builder.listen_url(), forward).await?;
    let builder = builder.advertise(proxy.url.clone());
    let (syncer, _) = attach_within(&primary, builder, PATIENCE).await?;
    primary.client().await?.put("first", "", None).await?;
    wait_same_keys_and_values(&primary, &standby, PATIENCE).await?;
    restart.notify_waiters();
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
