//! Tests mistakes and outages in the joining phase, before the primary lists the learner as a
//! member.

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::{Capture as _, Syncer, assert_wording, clusters, wait_phase};

use super::{
    V3_7, assert_exits, assert_halts, assert_stops, assert_waits, one_member, wait_ready,
    wait_streaming,
};

#[tokio::test]
async fn exits_when_client_urls_are_passed_as_peer_urls() -> Result<()> {
    let (primary, standby) = clusters(V3_7, V3_7).await?;
    let mut syncer = Syncer::builder(&primary, &standby)?
        .primary_peer_urls(primary.client_endpoints())
        .spawn()?;
    let url = &primary.client_endpoints()[0];
    let error = assert_exits(&mut syncer, 10, "primary-unreachable", &[url, " 2380"]).await?;
    assert_wording("run-client-urls-as-peer-urls", &error);
    Ok(())
}

#[tokio::test]
async fn a_primary_that_is_down_is_waited_for() -> Result<()> {
    let (mut primary, standby) = clusters(V3_7, V3_7).await?;
    let builder = Syncer::builder(&primary, &standby)?;
    primary.add_learner(&builder.peer_url()).await?;
    primary.stop(0).await?;
    let mut syncer = builder.spawn()?;
    let url = primary.peer_urls()[0].clone();
    let reason =
        assert_waits(&mut syncer, "joining", "primary-unreachable", &[&url, "refused"]).await?;
    assert_wording("joining-primary-down", &reason);
    primary.restart(0).await?;
    wait_streaming(&mut syncer).await?;
    wait_ready(&syncer).await?;
    assert_stops(&mut syncer).await
}

#[tokio::test]
async fn shuts_down_on_sigterm_while_joining() -> Result<()> {
    let (mut primary, standby) = clusters(V3_7, V3_7).await?;
    let mut syncer = Syncer::builder(&primary, &standby)?.spawn()?;
    assert_waits(&mut syncer, "joining", "learner-not-added", &[]).await?;
    assert_stops(&mut syncer).await?;
    primary.stop(0).await?;
    syncer.respawn()?;
    assert_waits(&mut syncer, "joining", "primary-unreachable", &["refused"]).await?;
    assert_stops(&mut syncer).await
}

#[tokio::test]
async fn exits_when_peer_urls_belong_to_two_clusters() -> Result<()> {
    let ((primary, other), standby) = tokio::try_join!(clusters(V3_7, V3_7), one_member().start())?;
    let urls = [primary.peer_urls(), other.peer_urls()].concat();
    let builder = Syncer::builder(&primary, &standby)?;
    primary.add_learner(&builder.peer_url()).await?;
    let mut syncer = builder.primary_peer_urls(urls.clone()).spawn()?;
    let ids = [primary.cluster_id().await?, other.cluster_id().await?].map(|id| format!("{id:x}"));
    let facts = [&urls[0], &urls[1], ids[0].as_str(), &ids[1]];
    let error = assert_exits(&mut syncer, 11, "peer-urls-of-two-clusters", &facts).await?;
    assert_wording("run-peer-urls-of-two-clusters", &error);
    Ok(())
}

#[tokio::test]
async fn exits_when_primary_endpoints_belong_to_another_cluster() -> Result<()> {
    let ((primary, other), standby) = tokio::try_join!(clusters(V3_7, V3_7), one_member().start())?;
    let ids = [primary.cluster_id().await?, other.cluster_id().await?].map(|id| format!("{id:x}"));
    let endpoints = other.endpoints();
    let builder = Syncer::builder(&primary, &standby)?.args(["--primary-endpoints", &endpoints]);
    primary.add_learner(&builder.peer_url()).await?;
    let mut syncer = builder.spawn()?;
    let facts = ["--primary-endpoints", "--primary-peer-urls", ids[0].as_str(), &ids[1]];
    let id = "primary-endpoints-of-another-cluster";
    let error = assert_exits(&mut syncer, 11, id, &facts).await?;
    assert_wording("run-primary-endpoints-of-another-cluster", &error);
    Ok(())
}

/// The message contains a command, which must add the learner when run unchanged.
#[tokio::test]
async fn suggested_member_add_command_works() -> Result<()> {
    let (primary, standby) = clusters(V3_7, V3_7).await?;
    let mut syncer = Syncer::builder(&primary, &standby)?.spawn()?;
    let cluster = format!("{:x}", primary.cluster_id().await?);
    let url = syncer.peer_url();
    let facts = [cluster.as_str(), &url, "etcdctl", "--learner"];
    let reason = assert_waits(&mut syncer, "joining", "learner-not-added", &facts).await?;
    assert_wording("joining-learner-not-added", &reason);
    let command = reason.split('`').nth(1).context("no command")?;
    let mut parts = command.split(' ');
    ensure!(parts.next() == Some("etcdctl"), "{command}");
    let output =
        tokio::process::Command::new(V3_7.binaries()?.etcdctl).args(parts).capture().await?;
    output.assert_success()?;
    wait_streaming(&mut syncer).await?;
    assert_stops(&mut syncer).await
}

#[tokio::test]
async fn halts_when_added_as_a_voter() -> Result<()> {
    let (primary, standby) = clusters(one_member().members(3), V3_7).await?;
    let builder = Syncer::builder(&primary, &standby)?;
    let url = builder.peer_url();
    let peer_urls = format!("--peer-urls={url}");
    primary.etcdctl(&["member", "add", "syncer", &peer_urls]).await?;
    let mut syncer = builder.spawn()?;
    wait_phase(&mut syncer, "halted").await?;
    primary.client().await?.put("unharmed", "", None).await?;
    let reason = assert_halts(&mut syncer, 12, "learner-is-voter", &[&url, "--learner"]).await?;
    assert_wording("halted-learner-is-voter", &reason);
    Ok(())
}
