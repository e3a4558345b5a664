//! Tests a learner that is promoted to a voter of the primary. It must not stall the primary's
//! writes, and must remove itself if it has permission.

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::{
    Cluster, ClusterBuilder, PATIENCE, Pair, Syncer, Version, attach_pair, clusters, command,
    eventually, wait_phase,
};
use serde_json::Value;

/// A primary that runs etcd's checks of membership changes, which a voter's removal must pass.
///
/// A leader steps down if it has no quorum for an election timeout, and is never elected again if
/// that needs the instance's vote. So the timeout must outlast a starved or restarting instance.
fn primary(version: Version) -> ClusterBuilder {
    let primary = Cluster::builder(version).with_reconfig_check();
    primary.extra_args(["--election-timeout=5000"])
}

/// Asserts that the primary commits sequential puts. The soak tests measure their rate.
async fn assert_accepts_writes(primary: &mut Cluster, when: &str) -> Result<()> {
    let leader = primary.leader().await?;
    let mut client = primary.client_of(leader).await?;
    for _ in 0..100 {
        let put = client.put("probe", when, None).await;
        put.with_context(|| format!("cannot write when {when}"))?;
    }
    Ok(())
}

pub(crate) async fn learner_id(primary: &Cluster) -> Result<u64> {
    let members = primary.member_list().await?;
    let learner = members.iter().find(|member| member.is_learner());
    Ok(learner.context("the primary has no learner")?.id())
}

/// Promotes the learner, and returns its member ID.
async fn promote(primary: &Cluster) -> Result<u64> {
    let id = learner_id(primary).await?;
    eventually("the learner is promoted", PATIENCE, async || primary.promote(id).await).await?;
    Ok(id)
}

async fn wait_voter(syncer: &mut Syncer) -> Result<Value> {
    let is_voter = |status: &Value| status["is_voter"] == true;
    syncer.wait_status("the instance is a voter", PATIENCE, is_voter).await
}

async fn wait_removed(syncer: &mut Syncer) -> Result<()> {
    let code = syncer.wait_exit(PATIENCE).await?;
    ensure!(code == Some(17), "{code:?}: {}", syncer.log()?);
    Ok(())
}

/// Adds the learner again, and asserts that replication resumes.
async fn assert_resumes(pair: &mut Pair) -> Result<()> {
    pair.primary.add_learner(&pair.syncer.peer_url()).await?;
    pair.syncer.respawn()?;
    wait_phase(&mut pair.syncer, "streaming").await?;
    pair.wait_same().await
}

/// k3s promotes every learner, even in a single-member cluster, which then cannot elect a leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn voter_removes_itself_before_the_primary_loses_quorum() -> Result<()> {
    let pair = Pair::builder(primary(Version::V3_6), Version::V3_6);
    let mut pair = pair.with_primary_endpoints().start().await?;
    promote(&pair.primary).await?;
    pair.syncer.wait_logged("counted-as-voter").await?;
    assert_accepts_writes(&mut pair.primary, "the learner is promoted").await?;
    wait_removed(&mut pair.syncer).await?;
    pair.primary.restart(0).await?;
    assert_resumes(&mut pair).await?;
    ensure!(pair.syncer.installations()?.is_empty(), "{}", pair.syncer.log()?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_instances_exit_on_voter_removal_and_suggest_both_urls() -> Result<()> {
    let (mut primary, standby) = clusters(primary(Version::V3_6), Version::V3_6).await?;
    let mut both = attach_pair(&primary, &standby, &["--lock-ttl=10m"]).await?;
    let id = promote(&primary).await?;
    for syncer in &mut both {
        wait_voter(syncer).await?;
    }
    primary.remove_member(id).await?;
    let urls = both.each_ref().map(Syncer::peer_url);
    for syncer in &mut both {
        wait_removed(syncer).await?;
        let log = syncer.log()?;
        let remedy = log.lines().rfind(|line| line.contains("member add"));
        let has_both = |line: &str| urls.iter().all(|url| line.contains(url));
        ensure!(remedy.is_some_and(has_both), "{log}");
    }
    Ok(())
}

/// An operator stops the instance, which cannot remove itself. The single-member primary needs its
/// acknowledgements to commit writes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn voter_does_not_exit_while_the_primary_needs_it_for_quorum() -> Result<()> {
    let mut pair = Pair::start(primary(Version::V3_6), Version::V3_6).await?;
    let id = promote(&pair.primary).await?;
    let status = wait_voter(&mut pair.syncer).await?;
    ensure!(status["not_in_sync_id"] == "learner-is-voter", "{status}");
    let response = pair.syncer.get("/insync").await?;
    ensure!(response.status == 503 && response.body.contains("member remove"), "{response:?}");
    pair.syncer.terminate()?;
    pair.syncer.wait_logged("shutdown-delayed").await?;
    assert_accepts_writes(&mut pair.primary, "the instance has received SIGTERM").await?;
    pair.primary.remove_member(id).await?;
    wait_removed(&mut pair.syncer).await?;

    // A second SIGTERM forces the exit. The primary then has no quorum until it is restarted with
    // `--force-new-cluster`, as in the runbook.
    assert_resumes(&mut pair).await?;
    promote(&pair.primary).await?;
    wait_voter(&mut pair.syncer).await?;
    pair.syncer.terminate()?;
    eventually("the shutdown is delayed again", PATIENCE, async || {
        ensure!(pair.syncer.events("shutdown-delayed")?.len() == 2, "no second event");
        Ok(())
    })
    .await?;
    pair.syncer.terminate()?;
    pair.syncer.wait_exit(PATIENCE).await?;
    pair.primary.kill(0)?;
    pair.primary.add_arg("--force-new-cluster");
    pair.primary.restart(0).await?;
    assert_accepts_writes(&mut pair.primary, "the primary is a new cluster").await?;
    assert_resumes(&mut pair).await
}

/// Before 3.5.31 and 3.6.12, `member update` turns a learner into a voter in the member list. Raft
/// treats it as a voter only after an upgrade.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn voter_created_by_member_update_removes_itself() -> Result<()> {
    let primary = Cluster::builder(Version::V3_4).with_reconfig_check();
    let mut pair = Pair::builder(primary, Version::V3_6).with_primary_endpoints().start().await?;
    let id = format!("{:x}", learner_id(&pair.primary).await?);
    let urls = format!("--peer-urls={}", pair.syncer.peer_url());
    pair.primary.etcdctl(&["member", "update", &id, &urls]).await?;
    pair.syncer.wait_logged("counted-as-voter").await?;
    wait_removed(&mut pair.syncer).await?;
    assert_resumes(&mut pair).await
}

/// The instance cannot remove itself. The primary must keep accepting writes while the standby
/// hangs, a member is lost, the receive buffer fills up, and the instance restarts.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn voter_never_stalls_the_primary_until_it_is_removed() -> Result<()> {
    let pair = Pair::builder(primary(Version::V3_6).members(3), Version::V3_6);
    let mut pair = pair.args(["--receive-bytes-max=16777216", "--lock-ttl=2s"]).start().await?;
    let id = promote(&pair.primary).await?;
    wait_voter(&mut pair.syncer).await?;
    assert_accepts_writes(&mut pair.primary, "the learner is promoted").await?;
    pair.standby.pause(0)?;
    assert_accepts_writes(&mut pair.primary, "the standby hangs").await?;
    let leader = pair.primary.leader().await?;
    let follower = (leader + 1) % 3;
    pair.primary.kill(follower)?;
    assert_accepts_writes(&mut pair.primary, "a member is lost as well").await?;
    let mut client = pair.primary.client_of(leader).await?;
    for number in 0..20 {
        client.put(format!("large{number}"), vec![b'v'; 1_000_000], None).await?;
    }
    assert_accepts_writes(&mut pair.primary, "the receive buffer is full").await?;
    pair.syncer.respawn()?;
    assert_accepts_writes(&mut pair.primary, "the instance restarts").await?;
    pair.standby.resume(0)?;
    let is_halted = |status: &Value| status["halted"]["exit_code"] == 12;
    pair.syncer.wait_status("a halt", PATIENCE, is_halted).await?;
    assert_accepts_writes(&mut pair.primary, "the instance is halted").await?;
    command("promote", &pair.standby, &["--dry-run"]).await?.assert_success()?;
    pair.primary.restart(follower).await?;
    pair.primary.remove_member(id).await?;
    wait_removed(&mut pair.syncer).await?;
    assert_resumes(&mut pair).await
}
