//! Tests mistakes and outages in the joining phase, before the primary lists the learner as a
//! member.

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::{SOON, assert_exits, assert_stops, assert_waits, one_member, pair, wait_streaming};
use crate::harness::{Cluster, Syncer, Version};

#[tokio::test]
async fn exits_when_client_urls_are_passed_as_peer_urls() -> Result<()> {
    let (primary, standby) = pair().await?;
    let mut syncer = Syncer::builder(&primary, &standby)?
        .primary_peer_urls(primary.client_endpoints())
        .spawn()?;
    let url = &primary.client_endpoints()[0];
    let words = [
        url,
        "no member of the primary responds",
        "this looks like a client port; hint: use a peer URL, which usually ends in 2380",
    ];
    assert_exits(&mut syncer, 10, &words).await
}

#[tokio::test]
async fn a_primary_that_is_down_is_waited_for() -> Result<()> {
    let (mut primary, standby) = pair().await?;
    let builder = Syncer::builder(&primary, &standby)?;
    primary.add_learner(&builder.peer_url()).await?;
    primary.stop(0).await?;
    let mut syncer = builder.spawn()?;
    let url = primary.peer_urls()[0].clone();
    assert_waits(&mut syncer, "joining", &[&url, "refused"]).await?;
    primary.restart(0).await?;
    wait_streaming(&mut syncer).await?;
    ensure!(syncer.get("/readyz").await?.status == 200, "not ready");
    assert_stops(&mut syncer).await
}

#[tokio::test]
async fn shuts_down_on_sigterm_while_joining() -> Result<()> {
    let (mut primary, standby) = pair().await?;
    let mut syncer = Syncer::builder(&primary, &standby)?.spawn()?;
    assert_waits(&mut syncer, "joining", &["member add"]).await?;
    assert_stops(&mut syncer).await?;
    primary.stop(0).await?;
    syncer.respawn()?;
    assert_waits(&mut syncer, "joining", &["refused"]).await?;
    assert_stops(&mut syncer).await
}

#[tokio::test]
async fn exits_when_peer_urls_belong_to_two_clusters() -> Result<()> {
    let (primary, other) = pair().await?;
    let standby = one_member().start().await?;
    let urls = [primary.peer_urls(), other.peer_urls()].concat();
    let builder = Syncer::builder(&primary, &standby)?;
    primary.add_learner(&builder.peer_url()).await?;
    let mut syncer = builder.primary_peer_urls(urls.clone()).spawn()?;
    let ids = [primary.cluster_id().await?, other.cluster_id().await?].map(|id| format!("{id:x}"));
    let words = [
        &urls[0],
        &urls[1],
        ids[0].as_str(),
        &ids[1],
        "peer URLs of one cluster only",
    ];
    assert_exits(&mut syncer, 11, &words).await
}

#[tokio::test]
async fn exits_when_primary_endpoints_belong_to_another_cluster() -> Result<()> {
    let (primary, other) = pair().await?;
    let standby = one_member().start().await?;
    let ids = [primary.cluster_id().await?, other.cluster_id().await?].map(|id| format!("{id:x}"));
    let endpoints = other.endpoints();
    let builder = Syncer::builder(&primary, &standby)?.args(["--primary-endpoints", &endpoints]);
    primary.add_learner(&builder.peer_url()).await?;
    let mut syncer = builder.spawn()?;
    let words = [
        "--primary-endpoints",
        "--primary-peer-urls",
        ids[0].as_str(),
        &ids[1],
        "specify URLs of one cluster only",
    ];
    assert_exits(&mut syncer, 11, &words).await
}

/// The message contains a command, which must add the learner when run unchanged.
#[tokio::test]
async fn suggested_member_add_command_works() -> Result<()> {
    let (primary, standby) = pair().await?;
    let mut syncer = Syncer::builder(&primary, &standby)?.spawn()?;
    let cluster = format!("{:x}", primary.cluster_id().await?);
    let url = syncer.peer_url();
    let words = [cluster.as_str(), &url, "etcdctl", "--learner"];
    let why = assert_waits(&mut syncer, "joining", &words).await?;
    let command = why.split('`').nth(1).context("no command")?;
    let mut parts = command.split(' ');
    ensure!(parts.next() == Some("etcdctl"), "{command}");
    let output = tokio::process::Command::new(Version::V3_7.binaries()?.etcdctl)
        .args(parts)
        .output()
        .await?;
    ensure!(output.status.success(), "{command}: {output:?}");
    wait_streaming(&mut syncer).await?;
    assert_stops(&mut syncer).await
}

#[tokio::test]
async fn halts_when_added_as_a_voter() -> Result<()> {
    let primary = Cluster::builder(Version::V3_7).members(3);
    let (primary, standby) = tokio::try_join!(primary.start(), one_member().start())?;
    let builder = Syncer::builder(&primary, &standby)?;
    let url = builder.peer_url();
    let peer_urls = format!("--peer-urls={url}");
    primary
        .etcdctl(&["member", "add", "syncer", &peer_urls])
        .await?;
    let mut syncer = builder.spawn()?;
    let halted = |status: &Value| status["halted"]["exit_code"] == 12;
    let status = syncer.wait_status("it is halted", SOON, halted).await?;
    let why = status["halted"]["reason"].as_str().context("a reason")?;
    for word in [url.as_str(), "is a voter", "add it again", "--learner"] {
        ensure!(why.contains(word), "{why}");
    }
    primary.client().await?.put("unharmed", "", None).await?;
    syncer.terminate()?;
    let code = syncer.wait_exit(SOON).await?;
    ensure!(code == Some(12), "{code:?}");
    Ok(())
}
