//! Tests the guard against mass deletions, for a ZooKeeper registry that appears to have lost its
//! providers.

use anyhow::{Result, ensure};
use etcd_syncer_harness::zookeeper::{
    Kind, Nodes, ZooKeeper, create, etcd, keys, provider, stream, wait_in_sync, wait_keys,
};
use etcd_syncer_harness::{PATIENCE, TcpProxy, Terminal, Version, eventually, run_quoted_commands};
use rustix::process::Signal;

use super::{outcome, wait_figures, wait_not_in_sync};

async fn register(zookeeper: &ZooKeeper) -> Result<Nodes> {
    let mut session = zookeeper.client().await?;
    session.send((0..100).map(|number| create(&provider(number, 4), "", Kind::Ephemeral))).await?;
    Ok(session)
}

#[tokio::test]
async fn an_empty_tree_or_another_ensemble_deletes_nothing() -> Result<()> {
    let (original, other, etcd) =
        tokio::try_join!(ZooKeeper::start("3.9"), ZooKeeper::start("3.9"), etcd(Version::V3_6))?;
    original.client().await?.add_services(4).await?;
    let mut providers = register(&original).await?;
    let tree = providers.tree("/dubbo").await?;
    let relay = TcpProxy::to(&original.connect_string()).await?;
    let mut syncer = stream(&relay.address, &etcd)?.args(["--hold-deletions=0s"]).spawn()?;
    wait_in_sync(&mut syncer).await?;

    relay.redirect_to(&other.connect_string());
    wait_not_in_sync(&mut syncer, "zookeeper-tree-emptied").await?;
    wait_figures(&mut syncer, &[("held_keys", 109)]).await?;
    for alerting in ["etcd_syncer_zookeeper_other_tree", "etcd_syncer_zookeeper_holding"] {
        ensure!(syncer.metric(alerting).await? == 1.0);
    }
    wait_keys(&etcd, &tree).await?;
    relay.redirect_to(&original.connect_string());
    wait_in_sync(&mut syncer).await?;

    syncer.kill()?;
    let mut other_nodes = other.client().await?;
    other_nodes.add(&["/dubbo"]).await?;
    relay.redirect_to(&other.connect_string());
    syncer.respawn()?;
    wait_not_in_sync(&mut syncer, "zookeeper-tree-recreated").await?;
    let reason = wait_figures(&mut syncer, &[("held_keys", 108)]).await?;
    let (code, text) = outcome("allow-deletions", &etcd, &[]).await?;
    ensure!(code == Some(1) && text.contains(" 108 "), "{text}");

    // Ctrl-C withdraws an `allow-deletions` request that is waiting for ZooKeeper.
    relay.refuse();
    wait_not_in_sync(&mut syncer, "zookeeper-unreachable").await?;
    let terminal = Terminal::new(etcd.binaries()?)?;
    let client = etcd.client().await?;
    let allow = reason.split('`').nth(1).unwrap_or_default();
    let mut waiting = terminal.start(&format!("{allow} --yes"))?;
    let requests = async || keys(&client, "-etcd-syncer-meta-/test/request/").await;
    eventually("the request is stored", PATIENCE, async || {
        ensure!(requests().await?.len() == 1);
        Ok(())
    })
    .await?;
    waiting.signal(Signal::INT)?;
    ensure!(waiting.wait_exit(PATIENCE).await?.code() == Some(1) && requests().await?.is_empty());
    relay.redirect_to(&other.connect_string());
    wait_keys(&etcd, &tree).await?;
    run_quoted_commands(&reason.replace("allow-deletions", "allow-deletions --yes")).await?;
    wait_keys(&etcd, &other_nodes.tree("/dubbo").await?).await?;
    wait_in_sync(&mut syncer).await.map(drop)
}

#[tokio::test]
async fn vanished_providers_are_kept_until_they_return_or_the_hold_expires() -> Result<()> {
    let (zookeeper, etcd) = tokio::try_join!(ZooKeeper::start("3.9"), etcd(Version::V3_5))?;
    let mut nodes = zookeeper.client().await?;
    nodes.add_services(4).await?;
    let providers = register(&zookeeper).await?;
    let mut syncer = stream(&zookeeper.connect_string(), &etcd)?.spawn()?;
    wait_in_sync(&mut syncer).await?;

    drop(providers);
    wait_figures(&mut syncer, &[("holding", 1), ("ephemeral_nodes", 0)]).await?;
    ensure!(syncer.metric("etcd_syncer_zookeeper_held_keys").await? >= 90.0);
    let providers = register(&zookeeper).await?;
    wait_in_sync(&mut syncer).await?;
    let mut tree = nodes.tree("/dubbo").await?;

    syncer.kill()?;
    drop(providers);
    syncer.respawn()?;
    wait_figures(&mut syncer, &[("held_keys", 100), ("other_tree", 0)]).await?;
    nodes.add(&["/dubbo/new"]).await?;
    tree.extend(nodes.tree("/dubbo/new").await?);
    wait_keys(&etcd, &tree).await?;
    syncer.respawn_with(["--hold-deletions=3s"])?;
    wait_keys(&etcd, &nodes.tree("/dubbo").await?).await
}
