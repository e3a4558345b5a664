//! Tests the guard against mass deletions, for a ZooKeeper registry that appears to have lost its
//! providers.

use anyhow::{Result, ensure};
use rustix::process::Signal;

use super::outcome;
use crate::harness::zookeeper::{
    Kind, Nodes, PATIENCE, Relay, ZooKeeper, create, etcd, keys, provider, stream, wait_in_sync,
    wait_keys, wait_reason,
};
use crate::harness::{Terminal, Version, eventually, run_quoted_commands};

async fn register(zookeeper: &ZooKeeper) -> Result<Nodes> {
    let mut session = zookeeper.client().await?;
    session
        .send((0..100).map(|number| create(&provider(number, 4), "", Kind::Ephemeral)))
        .await?;
    Ok(session)
}

#[tokio::test]
async fn an_empty_tree_or_another_ensemble_deletes_nothing() -> Result<()> {
    let (ours, other, etcd) = tokio::try_join!(
        ZooKeeper::start("3.9"),
        ZooKeeper::start("3.9"),
        etcd(Version::V3_6)
    )?;
    ours.client().await?.add_services(4).await?;
    let mut providers = register(&ours).await?;
    let tree = providers.tree("/dubbo").await?;
    let name = Relay::to(&ours.connect_string()).await?;
    let mut syncer = stream(&name.address, &etcd)?
        .args(["--hold-deletions=0s"])
        .spawn()?;
    wait_in_sync(&mut syncer).await?;

    name.redirect_to(Some(&other.connect_string()));
    wait_reason(&mut syncer, "109 keys: ZooKeeper has no node /dubbo").await?;
    for alerting in [
        "etcd_syncer_zookeeper_other_tree",
        "etcd_syncer_zookeeper_holding",
    ] {
        ensure!(syncer.metric(alerting).await? == 1.0);
    }
    wait_keys(&etcd, &tree).await?;
    name.redirect_to(Some(&ours.connect_string()));
    wait_in_sync(&mut syncer).await?;

    syncer.kill()?;
    let mut strangers = other.client().await?;
    strangers.add(&["/dubbo"]).await?;
    name.redirect_to(Some(&other.connect_string()));
    syncer.respawn()?;
    let reason = wait_reason(
        &mut syncer,
        "108 keys: /dubbo is not the node that was replicated",
    )
    .await?;
    let (code, text) = outcome("allow-deletions", &etcd, &[]).await?;
    ensure!(
        code == Some(1) && text.contains("deletion of 108 keys"),
        "{text}"
    );

    // Ctrl-C withdraws an `allow-deletions` request that is waiting for ZooKeeper.
    name.redirect_to(None);
    wait_reason(&mut syncer, "cannot connect").await?;
    let (terminal, client) = (Terminal::new(etcd.binaries()?)?, etcd.client().await?);
    let allow = reason.split('`').nth(1).unwrap_or_default();
    let mut waiting = terminal.start(&format!("{allow} --yes"))?;
    let requests = async || keys(&client, "-etcd-syncer-meta-/test/request/").await;
    eventually("the request is there", PATIENCE, async || {
        ensure!(requests().await?.len() == 1);
        Ok(())
    })
    .await?;
    waiting.signal(Signal::INT)?;
    ensure!(waiting.wait_exit(PATIENCE).await?.code() == Some(1) && requests().await?.is_empty());
    name.redirect_to(Some(&other.connect_string()));
    wait_keys(&etcd, &tree).await?;
    run_quoted_commands(&reason.replace("allow-deletions", "allow-deletions --yes")).await?;
    wait_keys(&etcd, &strangers.tree("/dubbo").await?).await?;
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
    wait_reason(&mut syncer, " 0 of 100 ephemeral").await?;
    ensure!(syncer.metric("etcd_syncer_zookeeper_held_keys").await? >= 90.0);
    let providers = register(&zookeeper).await?;
    wait_in_sync(&mut syncer).await?;
    let mut tree = nodes.tree("/dubbo").await?;

    syncer.kill()?;
    drop(providers);
    syncer.respawn()?;
    wait_reason(&mut syncer, "deletion of 100 keys for another").await?;
    nodes.add(&["/dubbo/new"]).await?;
    tree.extend(nodes.tree("/dubbo/new").await?);
    wait_keys(&etcd, &tree).await?;
    syncer.respawn_with(["--hold-deletions=3s"])?;
    wait_keys(&etcd, &nodes.tree("/dubbo").await?).await
}
