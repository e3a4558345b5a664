//! Tests a learner that is promoted to a voter of the primary. It must not stall the primary's
//! writes, and must remove itself if it has permission.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::harness::{
    Cluster, Syncer, Version, attach, attach_pair, command, eventually, wait_phase,
    wait_same_keys_and_values,
};

const SOON: Duration = Duration::from_secs(40);

/// Sends sequential puts for one second. None may take as long as a put that waits for an
/// unresponsive voter.
async fn writes_go_on(primary: &mut Cluster, what: &str) -> Result<()> {
    let leader = primary.leader().await?;
    let mut client = primary.client_of(leader).await?;
    client.put("rate", what, None).await?;
    let (started, mut count, mut slowest) = (Instant::now(), 0_u32, Duration::ZERO);
    while started.elapsed() < Duration::from_secs(1) {
        let asked = Instant::now();
        client
            .put("rate", what, None)
            .await
            .with_context(|| what.to_owned())?;
        slowest = slowest.max(asked.elapsed());
        count += 1;
    }
    let rate = f64::from(count) / started.elapsed().as_secs_f64();
    println!("{what}: {rate:.0} puts/s, the slowest took {slowest:.0?}");
    ensure!(slowest < Duration::from_millis(1500), "{what}: {slowest:?}");
    Ok(())
}

async fn learner_of(primary: &Cluster, syncer: &Syncer) -> Result<u64> {
    let members = primary.member_list().await?;
    let url = syncer.peer_url();
    let ours = members.iter().find(|m| m.peer_urls().contains(&url));
    Ok(ours.context("a member with our URL")?.id())
}

async fn promote(primary: &Cluster, syncer: &Syncer) -> Result<u64> {
    let id = learner_of(primary, syncer).await?;
    eventually("it is promoted", SOON, async || primary.promote(id).await).await?;
    Ok(id)
}

async fn ends_as_removed(syncer: &mut Syncer) -> Result<()> {
    let code = syncer.wait_exit(SOON).await?;
    ensure!(code == Some(17), "{code:?}: {}", syncer.log()?);
    Ok(())
}

/// Adds the learner again, and asserts that replication resumes.
async fn goes_on(primary: &Cluster, standby: &Cluster, syncer: &mut Syncer) -> Result<()> {
    primary.add_learner(&syncer.peer_url()).await?;
    syncer.respawn()?;
    wait_phase(syncer, "streaming").await?;
    primary.client().await?.put("again", "", None).await?;
    wait_same_keys_and_values(primary, standby, SOON).await
}

/// k3s promotes every learner, even in a single-member cluster, which then cannot elect a leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn voter_removes_itself_before_the_primary_loses_quorum() -> Result<()> {
    let mut primary = Cluster::builder(Version::V3_6).start().await?;
    let standby = Cluster::builder(Version::V3_6).start().await?;
    let endpoints = format!("--primary-endpoints={}", primary.endpoints());
    let mut syncer = attach(&primary, &standby, &[&endpoints]).await?;
    promote(&primary, &syncer).await?;
    let printed = eventually("it says so", SOON, async || {
        let in_sync = syncer.get("/insync").await?;
        let is_said = in_sync.status == 503 && in_sync.body.contains("as a voter");
        ensure!(is_said, "{in_sync:?}");
        Ok(())
    });
    printed.await?;
    writes_go_on(&mut primary, "promoted").await?;
    ends_as_removed(&mut syncer).await?;
    primary.restart(0).await?;
    goes_on(&primary, &standby, &mut syncer).await?;
    ensure!(syncer.installations()?.is_empty(), "{}", syncer.log()?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_instances_exit_on_voter_removal_and_suggest_both_urls() -> Result<()> {
    let cluster = || Cluster::builder(Version::V3_6).start();
    let (mut primary, standby) = tokio::try_join!(cluster(), cluster())?;
    let mut both = attach_pair(&primary, &standby, &[]).await?;
    let id = promote(&primary, &both[0]).await?;
    for syncer in &mut both {
        syncer
            .wait_status("it is a voter", SOON, |status| status["is_voter"] == true)
            .await?;
    }
    primary.remove_member(id).await?;
    let urls = both.each_ref().map(Syncer::peer_url);
    for syncer in &mut both {
        ends_as_removed(syncer).await?;
        let log = syncer.log()?;
        let remedy = log.lines().rfind(|line| line.contains("member add"));
        let names_both = |line: &str| urls.iter().all(|url| line.contains(url));
        ensure!(remedy.is_some_and(names_both), "{log}");
    }
    Ok(())
}

/// An operator stops the instance. It cannot remove itself, and the single-member primary needs its
/// acknowledgements to commit writes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn voter_does_not_exit_while_the_primary_needs_it_for_quorum() -> Result<()> {
    let mut primary = Cluster::builder(Version::V3_6).start().await?;
    let standby = Cluster::builder(Version::V3_6).start().await?;
    let mut syncer = attach(&primary, &standby, &[]).await?;
    let id = promote(&primary, &syncer).await?;
    let voter = |status: &Value| status["is_voter"] == true;
    syncer.wait_status("it is a voter", SOON, voter).await?;
    syncer.terminate()?;
    eventually("it says why", SOON, async || {
        let log = syncer.log()?;
        ensure!(log.contains("delaying shutdown"), "{log}");
        Ok(())
    })
    .await?;
    writes_go_on(&mut primary, "told to end").await?;
    primary.remove_member(id).await?;
    ends_as_removed(&mut syncer).await?;

    // A second SIGTERM forces the exit. The primary then has no quorum until it is restarted with
    // `--force-new-cluster`, as in the runbook.
    primary.add_learner(&syncer.peer_url()).await?;
    syncer.respawn()?;
    wait_phase(&mut syncer, "streaming").await?;
    promote(&primary, &syncer).await?;
    syncer.wait_status("it is one again", SOON, voter).await?;
    syncer.terminate()?;
    tokio::time::sleep(Duration::from_secs(1)).await;
    syncer.terminate()?;
    syncer.wait_exit(SOON).await?;
    primary.kill(0)?;
    primary.add_arg("--force-new-cluster");
    primary.restart(0).await?;
    writes_go_on(&mut primary, "a new cluster of one member").await?;
    goes_on(&primary, &standby, &mut syncer).await
}

/// Before 3.5.31 and 3.6.12, `member update` turns a learner into a voter in the member list. Raft
/// treats it as a voter only after an upgrade.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn voter_created_by_member_update_removes_itself() -> Result<()> {
    let primary = Cluster::builder(Version::V3_4).start().await?;
    let standby = Cluster::builder(Version::V3_6).start().await?;
    let endpoints = format!("--primary-endpoints={}", primary.endpoints());
    let mut syncer = attach(&primary, &standby, &[&endpoints]).await?;
    let id = format!("{:x}", learner_of(&primary, &syncer).await?);
    let urls = format!("--peer-urls={}", syncer.peer_url());
    primary.etcdctl(&["member", "update", &id, &urls]).await?;
    let voter = |status: &Value| status["is_voter"] == true && !status["not_in_sync"].is_null();
    syncer.wait_status("it is a voter", SOON, voter).await?;
    ends_as_removed(&mut syncer).await?;
    goes_on(&primary, &standby, &mut syncer).await
}

/// The instance cannot remove itself. The primary must keep accepting writes while the standby
/// hangs, a member is lost, the receive buffer fills up, and the instance restarts.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn voter_never_stalls_the_primary_until_it_is_removed() -> Result<()> {
    let primary = Cluster::builder(Version::V3_6).members(3);
    let mut primary = primary.start().await?;
    let mut standby = Cluster::builder(Version::V3_6).start().await?;
    let args = ["--receive-bytes-max=16777216", "--lock-ttl=2s"];
    let mut syncer = attach(&primary, &standby, &args).await?;
    writes_go_on(&mut primary, "a learner").await?;
    let id = promote(&primary, &syncer).await?;
    writes_go_on(&mut primary, "a voter").await?;
    standby.pause(0)?;
    writes_go_on(&mut primary, "its standby is frozen").await?;
    let follower = (primary.leader().await? + 1) % 3;
    primary.kill(follower)?;
    writes_go_on(&mut primary, "a member is lost, too").await?;
    let leader = primary.leader().await?;
    let mut client = primary.client_of(leader).await?;
    for number in 0..20 {
        client
            .put(format!("large{number}"), vec![b'v'; 1_000_000], None)
            .await?;
    }
    writes_go_on(&mut primary, "there is no room for more").await?;
    syncer.respawn()?;
    writes_go_on(&mut primary, "it starts again").await?;
    standby.resume(0)?;
    let halted = |status: &Value| status["halted"]["exit_code"] == 12;
    syncer.wait_status("it is halted", SOON, halted).await?;
    writes_go_on(&mut primary, "it is halted").await?;
    let output = command("promote", &standby, &["--dry-run"]).await?;
    ensure!(output.status.success(), "{output:?}");
    primary.restart(follower).await?;
    primary.remove_member(id).await?;
    ends_as_removed(&mut syncer).await?;
    goes_on(&primary, &standby, &mut syncer).await
}
