//! Tests that replication continues with an unchanged configuration while members of the primary
//! restart, fail and are replaced.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::Value;

use crate::harness::{
    Cluster, GrpcProxy, Login, Source, Syncer, Version, attach, connect, primary_args,
    wait_in_sync, wait_same_keys_and_values,
};

const SOON: Duration = Duration::from_secs(45);

/// etcd versions differ in how they apply a new user, and the dead member cannot report which
/// version it restarted with.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_restarts_and_dies_does_not_stall_replication() -> Result<()> {
    let cluster = || Cluster::builder(Version::V3_6);
    let (mut primary, standby) = tokio::try_join!(cluster().members(3).start(), cluster().start())?;
    let mut syncer = attach(&primary, &standby, &[]).await?;
    wait_in_sync(&mut syncer, &primary).await?;
    syncer.kill()?;
    primary.restart(2).await?;
    primary.kill(2)?;
    let leader = primary.leader().await?;
    let mut client = primary.client_of(leader).await?;
    client.user_add("alice", "secret", None).await?;
    client.put("after", "", None).await?;
    syncer.respawn()?;
    wait_same_keys_and_values(&primary, &standby, SOON).await?;
    let users = standby.client().await?.user_list().await?;
    ensure!(users.users() == ["alice"], "{users:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarted_learner_finds_a_primary_with_all_members_replaced() -> Result<()> {
    let cluster = || Cluster::builder(Version::V3_6);
    let primary = cluster().secured(Login::Certificates);
    let standby = cluster().secured(Login::Certificates);
    let (mut primary, standby) = tokio::try_join!(primary.start(), standby.start())?;
    let args = primary_args(&primary)?;
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let mut syncer = attach(&primary, &standby, &args).await?;
    let new = primary.add_member().await?;
    primary.move_leader(new).await?;
    primary.remove_member(primary.member_id(0)?).await?;
    // Simulate a pod that is rescheduled to another node.
    syncer.kill()?;
    std::fs::remove_dir_all(syncer.data_dir())?;
    syncer.respawn()?;
    primary.client_of(new).await?.put("after", "", None).await?;
    let is_proven = |status: &Value| status["proof"]["revision"] == 2;
    syncer.wait_status("a proof", SOON, is_proven).await?;
    let log = syncer.log()?;
    for option in ["--primary-peer-urls", "--primary-endpoints"] {
        ensure!(log.contains(&format!("{option} is outdated")), "{log}");
    }
    Ok(())
}

/// Longer than two polls of the member list.
const POLLS: Duration = Duration::from_secs(5);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_follows_members_that_replace_the_configured_ones() -> Result<()> {
    let cluster = || Cluster::builder(Version::V3_6).secured(Login::Both);
    let primary = cluster();
    let (mut primary, standby) = tokio::try_join!(primary.start(), cluster().start())?;
    let mut syncer = Syncer::builder(&primary, &standby)?
        .source(Source::Watch)
        .spawn()?;
    wait_in_sync(&mut syncer, &primary).await?;
    for old in 0..2 {
        let new = primary.add_member().await?;
        tokio::time::sleep(POLLS).await;
        primary.move_leader(new).await?;
        primary.remove_member(primary.member_id(old)?).await?;
        primary
            .client()
            .await?
            .put("after", old.to_string(), None)
            .await?;
        wait_in_sync(&mut syncer, &primary).await?;
        wait_same_keys_and_values(&primary, &standby, SOON).await?;
        let log = syncer.log()?;
        let warnings = log.matches("--primary-endpoints is outdated").count();
        ensure!(warnings == old + 1, "{log}");
    }
    Ok(())
}

/// If grpc-proxy has no URL to advertise, it returns the cluster's own member list.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_does_not_bypass_a_proxy_that_is_down() -> Result<()> {
    let cluster = || Cluster::builder(Version::V3_6).start();
    let (primary, standby) = tokio::try_join!(cluster(), cluster())?;
    let proxy = GrpcProxy::start(&primary, &["--advertise-client-url="]).await?;
    let listed = connect(&[&proxy.url]).await?.member_list().await?;
    assert_eq!(
        listed.members()[0].client_urls(),
        primary.client_endpoints()
    );
    let builder = Syncer::builder(&primary, &standby)?.source(Source::Watch);
    let mut syncer = builder.args(["--primary-endpoints", &proxy.url]).spawn()?;
    wait_in_sync(&mut syncer, &primary).await?;
    tokio::time::sleep(POLLS).await;
    drop(proxy);
    primary.client().await?.put("after", "", None).await?;
    tokio::time::sleep(POLLS).await;
    assert_eq!(standby.client().await?.get("after", None).await?.count(), 0);
    ensure!(!syncer.log()?.contains("is outdated"), "{}", syncer.log()?);
    Ok(())
}
