//! Tests that replication continues with an unchanged configuration while members of the primary
//! restart, fail and are replaced.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::{
    Capture as _, Cluster, GrpcProxy, Login, PATIENCE, Pair, STREAM, Source, Syncer, Version,
    attach, attach_pair, clusters, connect, eventually, tools, wait_in_sync,
    wait_same_keys_and_values,
};
use etcd_syncer_replica::standby::lock_lease_id;
use serde_json::Value;

use super::ordered_writes::requests_started;

/// A new member lists the learner as a voter until it has replayed the entry that added it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_learner_stays_while_a_new_member_replays_an_earlier_learner() -> Result<()> {
    let primary = Cluster::builder(Version::V3_4).with_real_bcrypt_cost();
    let (mut primary, standby) = clusters(primary, Version::V3_4).await?;
    let earlier = primary.add_learner("http://127.0.0.1:1").await?;
    let mut client = primary.client().await?;
    // etcd 3.4 hashes a password when it applies the entry, so the replay outlasts several polls.
    let started = Instant::now();
    for number in (0..).take_while(|_| started.elapsed() < Duration::from_secs(5)) {
        client.user_add(format!("u{number}"), "secret", None).await?;
    }
    primary.remove_member(earlier).await?;
    let syncer = attach(&primary, &standby, &[]).await?;
    primary.add_member().await?;
    ensure!(!syncer.has_logged("counted-as-voter")?);
    client.put("after", "", None).await?;
    wait_same_keys_and_values(&primary, &standby, PATIENCE).await?;
    Ok(())
}

/// A member lists itself without client URLs until it has applied its own start. After a restart,
/// etcd 3.5 is in that state for about a millisecond. A new member without a quorum stays in it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_instance_waits_for_a_member_that_is_starting() -> Result<()> {
    let primary = Cluster::builder(Version::V3_5).members(2);
    let (mut primary, standby) = clusters(primary, Version::V3_5).await?;
    for member in 0..2 {
        primary.kill(member)?;
        std::fs::remove_dir_all(primary.data_dir(member)?)?;
    }
    primary.add_arg("--initial-cluster-state=new");
    primary.spawn(0)?;
    let first_url = primary.peer_urls()[..1].to_vec();
    let builder = Syncer::builder(&primary, &standby)?;
    let mut syncer = builder.primary_peer_urls(first_url).spawn()?;
    let names_the_cause = |status: &Value| status.to_string().contains("has just started");
    syncer.wait_status("the instance waits", PATIENCE, names_the_cause).await?;

    primary.restart(1).await?;
    primary.add_learner(&syncer.peer_url()).await?;
    primary.client().await?.put("after", "", None).await?;
    wait_same_keys_and_values(&primary, &standby, PATIENCE).await?;
    Ok(())
}

/// etcd versions differ in how they apply a new user, and the dead member cannot report which
/// version it restarted with.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_restarts_and_dies_does_not_stall_replication() -> Result<()> {
    let mut pair = Pair::start(Cluster::builder(Version::V3_6).members(3), Version::V3_6).await?;
    pair.wait_in_sync().await?;
    pair.syncer.kill()?;
    pair.primary.restart(2).await?;
    pair.primary.kill(2)?;
    let leader = pair.primary.leader().await?;
    let mut client = pair.primary.client_of(leader).await?;
    client.user_add("alice", "secret", None).await?;
    client.put("after", "", None).await?;
    pair.syncer.respawn()?;
    wait_same_keys_and_values(&pair.primary, &pair.standby, PATIENCE).await?;
    let users = pair.standby.client().await?.user_list().await?;
    ensure!(users.users() == ["alice"], "{users:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarted_learner_finds_a_primary_with_all_members_replaced() -> Result<()> {
    let cluster = || Cluster::builder(Version::V3_6).secured(Login::Certificates);
    let mut pair = Pair::builder(cluster(), cluster()).with_primary_endpoints().start().await?;
    let new = pair.primary.add_member().await?;
    pair.primary.move_leader(new).await?;
    pair.primary.remove_member(pair.primary.member_id(0)?).await?;
    // Simulate a pod that is rescheduled to another node.
    pair.syncer.kill()?;
    std::fs::remove_dir_all(pair.syncer.data_dir())?;
    pair.syncer.respawn()?;
    pair.primary.client_of(new).await?.put("after", "", None).await?;
    let is_proven = |status: &Value| status["proof"]["revision"] == 2;
    pair.syncer.wait_status("a proof", PATIENCE, is_proven).await?;
    for id in ["primary-peer-urls-outdated", "primary-endpoints-outdated"] {
        ensure!(pair.syncer.has_logged(id)?, "{}", pair.syncer.log()?);
    }
    let is_at_risk = |status: &Value| status["failover_risks"][0]["check"] == "primary_endpoints";
    pair.syncer.wait_status("the risk", PATIENCE, is_at_risk).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn discovered_endpoints_stay_in_use_after_a_lost_lock() -> Result<()> {
    let (primary, standby) = clusters(Version::V3_6, Version::V3_6).await?;
    // Only a learner with two URLs starts a new session when it loses the lock.
    let [mut active, mut passive] = attach_pair(&primary, &standby, &[]).await?;
    passive.kill()?;
    wait_in_sync(&mut active, &primary).await?;
    active.respawn_with(["--primary-endpoints=http://127.0.0.1:1"])?;
    active.wait_logged("primary-endpoints-outdated").await?;
    wait_in_sync(&mut active, &primary).await?;

    let sessions = active.events("resuming")?.len();
    let lock = lock_lease_id(STREAM).0;
    standby.client().await?.lease_revoke(lock).await?;
    eventually("a new session starts", PATIENCE, async || {
        ensure!(active.events("resuming")?.len() > sessions);
        Ok(())
    })
    .await?;
    primary.client().await?.put("after", "", None).await?;
    let is_proven = |status: &Value| status["proof"]["revision"] == 2;
    active.wait_status("a proof", PATIENCE, is_proven).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_that_is_removed_during_the_claim_joins_again() -> Result<()> {
    // Losing the lock would make the instance join again too.
    let pair = Pair::builder(Version::V3_6, Version::V3_6).args(["--lock-ttl=10m"]);
    let mut pair = Box::pin(pair.key("before", "").start()).await?;
    let status = pair.wait_in_sync().await?;
    let first = u64::from_str_radix(status["member_id"].as_str().context("no learner")?, 16)?;
    pair.syncer.terminate()?;
    pair.syncer.wait_exit(PATIENCE).await?;
    pair.primary.remove_member(first).await?;
    pair.syncer.respawn()?;
    let is_waiting = |status: &Value| status["waiting_for_id"] == "learner-not-added";
    pair.syncer.wait_status("no learner", PATIENCE, is_waiting).await?;

    pair.standby.pause(0)?;
    let second = pair.primary.add_learner(&pair.syncer.peer_url()).await?;
    let has_joined = |status: &Value| status["member_id"].is_string();
    pair.syncer.wait_status("the second learner", PATIENCE, has_joined).await?;
    pair.primary.remove_member(second).await?;
    pair.primary.add_learner(&pair.syncer.peer_url()).await?;
    pair.standby.resume(0)?;
    pair.primary.client().await?.put("after", "", None).await?;
    pair.wait_same().await
}

/// Waits until the instance has read the member list from this member of a secured cluster.
async fn wait_polled(primary: &Cluster, member: usize) -> Result<()> {
    tools::require(&["curl"])?;
    let security = primary.security().context("the primary is not secured")?;
    let files = security.issue("root")?;
    let url = format!("https://{}/metrics", primary.client_address(member)?);
    let mut first = None;
    eventually("the member list is polled", PATIENCE, async || {
        let mut curl = tokio::process::Command::new("curl");
        curl.args(["-sSf", "--cacert", &security.ca_file(), &url]);
        curl.arg("--cert").arg(&files.cert).arg("--key").arg(&files.key);
        let output = curl.kill_on_drop(true).capture().await?;
        output.assert_success()?;
        let metrics = output.stdout;
        let polls = requests_started(&metrics, "MemberList")?;
        // The second request shows that the response to the first one was processed.
        ensure!(polls >= *first.get_or_insert(polls) + 2.0, "{polls} polls");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_follows_members_that_replace_the_configured_ones() -> Result<()> {
    let cluster = || Cluster::builder(Version::V3_6).secured(Login::Both);
    let mut pair = Pair::builder(cluster(), cluster()).source(Source::Watch).start().await?;
    pair.wait_in_sync().await?;
    for old in 0..2 {
        let new = pair.primary.add_member().await?;
        wait_polled(&pair.primary, old).await?;
        pair.primary.move_leader(new).await?;
        pair.primary.remove_member(pair.primary.member_id(old)?).await?;
        pair.primary.client().await?.put("after", old.to_string(), None).await?;
        pair.wait_in_sync().await?;
        wait_same_keys_and_values(&pair.primary, &pair.standby, PATIENCE).await?;
        let warnings = pair.syncer.events("primary-endpoints-outdated")?;
        ensure!(warnings.len() == old + 1, "{}", pair.syncer.log()?);
    }
    Ok(())
}

/// If grpc-proxy has no URL to advertise, it returns the cluster's own member list.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_does_not_bypass_a_proxy_that_is_down() -> Result<()> {
    /// Longer than two polls of the member list. Nothing must happen meanwhile.
    const POLLS: Duration = Duration::from_secs(5);
    let (primary, standby) = clusters(Version::V3_6, Version::V3_6).await?;
    let proxy = GrpcProxy::start(&primary, &["--advertise-client-url="]).await?;
    let listed = connect(&[&proxy.url]).await?.member_list().await?;
    assert_eq!(listed.members()[0].client_urls(), primary.client_endpoints());
    let builder = Syncer::builder(&primary, &standby)?.source(Source::Watch);
    let mut syncer = builder.args(["--primary-endpoints", &proxy.url]).spawn()?;
    wait_in_sync(&mut syncer, &primary).await?;
    tokio::time::sleep(POLLS).await;
    drop(proxy);
    primary.client().await?.put("after", "", None).await?;
    tokio::time::sleep(POLLS).await;
    assert_eq!(standby.client().await?.get("after", None).await?.count(), 0);
    ensure!(!syncer.has_logged("primary-endpoints-outdated")?, "{}", syncer.log()?);
    Ok(())
}
