//! Tests ordered writes through the standby's peer port, and the fallback to its client API.

use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use etcd_syncer_harness::{
    Capture as _, Cluster, Link, Login, PATIENCE, Pair, Source, Syncer, TcpProxy, Version, as_strs,
    assert_aligned, attach, attach_within, binary, cases, clusters, command, eventually, http_get,
    report, seed,
};
use futures_util::future::try_join_all;
use serde_json::Value;

use super::mvcc_history::{burst, events, seeded_with_stopped_instance};

const BURST: usize = 600;
/// A few slow writes, as during an election, can raise the estimated duration of a backlog above
/// any ordinary limit. The backlog is then merged, and keys get lower mod revisions than they have
/// on the primary.
const NEVER_MERGE: &str = "--exact-replay-max=24h";

fn proposed(status: &Value) -> u64 {
    status["ordered_writes"]["proposed"].as_u64().unwrap_or(0)
}

/// The number of gRPC requests of one method in the metrics of an etcd member.
pub(crate) fn requests_started(metrics: &str, method: &str) -> Result<f64> {
    let name = format!("grpc_server_started_total{{grpc_method=\"{method}\"");
    let line = metrics.lines().find(|line| line.starts_with(&name));
    let count = line.and_then(|line| line.rsplit(' ').next());
    Ok(count.with_context(|| format!("no count of {method} requests"))?.parse()?)
}

/// Builds a backlog, so that transactions are chained however fast the machine is.
async fn backlog(pair: &mut Pair) -> Result<()> {
    pair.syncer.pause()?;
    burst(&pair.primary.client().await?, BURST).await?;
    pair.syncer.resume()
}

/// Builds a backlog, and holds a proposal of it in the link to the standby's leader. Returns
/// without one if the instance has meanwhile fallen back to the client API and caught up.
async fn hold_proposal(pair: &mut Pair, link: &Link) -> Result<()> {
    // More than a TLS handshake and the search for the leader, and less than the proposals.
    link.pause_after(16 << 10);
    backlog(pair).await?;
    tokio::select! {
        paused = link.wait_paused() => paused,
        status = Box::pin(pair.wait_in_sync()) => status.map(drop),
    }
}

async fn assert_same_history(pair: &Pair, from: i64) -> Result<()> {
    let primary = pair.primary.client().await?;
    let standby = pair.standby.client().await?;
    let last = burst(&primary, 2).await?;
    let aligned = Box::pin(assert_aligned(&pair.primary, &pair.standby)).await;
    aligned.with_context(|| pair.syncer.log().unwrap_or_default())?;
    let expected = events(&primary, from, last).await?;
    ensure!(expected.is_some() && events(&standby, from, last).await? == expected);
    Ok(())
}

/// Builds backlogs until one is written through the peer port. Returns the status after it.
async fn wait_proposals(pair: &mut Pair) -> Result<Value> {
    let before = proposed(&pair.syncer.status().await?);
    let deadline = Instant::now() + PATIENCE;
    while Instant::now() < deadline {
        backlog(pair).await?;
        let status = pair.wait_in_sync().await?;
        if proposed(&status) > before && status["ordered_writes"]["fallback"].is_null() {
            return Ok(status);
        }
    }
    bail!("nothing is proposed: {}", pair.syncer.log()?)
}

async fn status_text(syncer: &Syncer) -> Result<String> {
    let mut status = tokio::process::Command::new(binary());
    let status = status.args(["status", "--listen-status", &syncer.status_address()]);
    let text = status.capture().await?.stdout;
    Ok(Vec::from_iter(text.split_whitespace()).join(" "))
}

/// The instance connects through relays, so its peer URLs differ from the ones the standby
/// advertises.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn history_survives_a_peer_port_outage_and_standby_leader_changes() -> Result<()> {
    for (version, login) in cases(&[
        (Version::V3_6, Login::Passwords),
        (Version::V3_4, Login::Certificates),
        (Version::V3_5, Login::Both),
        (Version::V3_7, Login::Certificates),
    ]) {
        let cluster = |members| Cluster::builder(*version).members(members).secured(*login);
        let (primary, mut standby) = clusters(cluster(1), cluster(3)).await?;
        let first = burst(&primary.client().await?, 2).await?;
        seed(&primary, &mut standby, &[]).await?;
        // A relay refuses connections, and the link in front of it delays them.
        let targets = standby.peer_urls();
        let relays = try_join_all(targets.iter().map(|to| TcpProxy::to(to))).await?;
        let links = try_join_all(relays.iter().map(|relay| Link::to(&relay.url))).await?;
        let urls = Vec::from_iter(links.iter().map(|link| link.url.clone()));
        let builder = Syncer::builder(&primary, &standby)?.args(["--lock-ttl=10m", NEVER_MERGE]);
        let builder = builder.args(standby.ordered_args_via(&urls)?);
        let (syncer, _) = Box::pin(attach_within(&primary, builder, PATIENCE)).await?;
        let mut pair = Pair { syncer, primary, standby };
        let status = wait_proposals(&mut pair).await?;
        let text = status_text(&pair.syncer).await?;
        ensure!(text.contains("ordered writes") && !text.contains("--standby-peer-urls"), "{text}");

        let before = status["ordered_writes"]["fallbacks"].as_u64().context("no count")?;
        relays.iter().for_each(TcpProxy::refuse);
        backlog(&mut pair).await?;
        let status = pair.wait_in_sync().await?;
        ensure!(status["ordered_writes"]["fallbacks"] == before + 1, "{status}");
        ensure!(pair.syncer.metric("etcd_syncer_ordered_writes_fallback").await? == 1.0);
        let logged = pair.syncer.events("ordered-writes-fallback")?;
        ensure!(logged.len() as u64 == before + 1, "{logged:#?}");
        eventually("`status` prints the reason", PATIENCE, async || {
            let text = status_text(&pair.syncer).await?;
            ensure!(text.contains("--standby-peer-urls"), "{text}");
            Ok(())
        })
        .await?;
        for (relay, target) in relays.iter().zip(&targets) {
            relay.redirect_to(target);
        }
        let has_resumed = |status: &Value| status["ordered_writes"]["fallback"].is_null();
        pair.syncer.wait_status("a retry", PATIENCE, has_resumed).await?;

        let leader = pair.standby.leader().await?;
        hold_proposal(&mut pair, &links[leader]).await?;
        pair.standby.move_leader((leader + 1) % 3).await?;
        links[leader].resume();
        wait_proposals(&mut pair).await?;

        let leader = pair.standby.leader().await?;
        hold_proposal(&mut pair, &links[leader]).await?;
        pair.standby.kill(leader)?;
        links[leader].resume();
        wait_proposals(&mut pair).await?;
        pair.standby.restart(leader).await?;
        assert_same_history(&pair, first + 1).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_is_replayed_and_a_promotion_pads_through_the_peer_port() -> Result<()> {
    let (primary, standby, syncer) =
        Box::pin(seeded_with_stopped_instance(Version::V3_7, true)).await?;
    let mut pair = Pair { syncer, primary, standby };
    burst(&pair.primary.client().await?, 2_000).await?;
    let args = pair.standby.ordered_args()?;
    pair.syncer.respawn_with([args[0].as_str(), NEVER_MERGE])?;
    let status = pair.wait_in_sync().await?;
    ensure!(pair.syncer.installations()?.len() == 1 && proposed(&status) > 1_000, "{status}");
    assert_same_history(&pair, 2).await?;
    pair.primary.kill(0)?;
    pair.standby.use_real_margins();
    let requests = async || {
        let metrics = http_get(&pair.standby.client_address(0)?, "/metrics").await?;
        requests_started(&metrics.body, "Txn")
    };
    let before = requests().await?;
    let done = report("promote", &pair.standby, &["--yes", &args[0]]).await?;
    let raised = done["told_up_to"].as_i64().zip(done["revision"].as_i64());
    ensure!(raised.is_some_and(|(to, from)| to >= from + 100_000), "{done}");
    let sent = requests().await? - before;
    ensure!(sent < 1_000.0, "{sent} transactions through the client API");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_watch_source_uses_the_peer_port() -> Result<()> {
    let pair = Pair::builder(Version::V3_5, Version::V3_5).source(Source::Watch);
    let pair = pair.key("k/first", "").seeded().ordered();
    let mut pair = pair.args([NEVER_MERGE]).start().await?;
    wait_proposals(&mut pair).await?;
    assert_same_history(&pair, 3).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_proposed_to_a_primary_passed_as_standby_peer_url() -> Result<()> {
    let (primary, standby) = clusters(Version::V3_5, Version::V3_5).await?;
    let syncer = attach(&primary, &standby, &as_strs(&primary.ordered_args()?)).await?;
    let mut pair = Pair { syncer, primary, standby };
    let id = format!("{:x}", pair.primary.cluster_id().await?);
    let has_id = |status: &Value| status["ordered_writes"]["fallback"].to_string().contains(&id);
    pair.syncer.wait_status("the primary's cluster ID is reported", PATIENCE, has_id).await?;
    let before = pair.primary.status(0).await?.raft_index();
    backlog(&mut pair).await?;
    let status = pair.wait_in_sync().await?;
    let entries = pair.primary.status(0).await?.raft_index() - before;
    // The margin allows for other entries: a new cluster also logs its cluster version.
    ensure!(entries < BURST as u64 + 5 && proposed(&status) == 0, "{entries}: {status}");
    Ok(())
}

/// The promotion removes the certificate's user, and continues as a user with a password.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_promotion_with_a_certificate_and_a_password_completes() -> Result<()> {
    let cluster = || Cluster::builder(Version::V3_6).secured(Login::Both);
    let mut pair = Pair::builder(cluster(), cluster()).ordered().start().await?;
    let last = burst(&pair.primary.client().await?, 50).await?;
    pair.wait_in_sync().await?;
    pair.primary.kill(0)?;
    let ordered = pair.standby.ordered_args()?;
    let args = [as_strs(&ordered), vec!["--yes", "--json"]].concat();
    let done = command("promote", &pair.standby, &args).await?;
    let printed = &done.stderr;
    ensure!(done.is_success() && !printed.contains("not apply"), "{printed}");
    let done = done.json()?;
    ensure!(done["revision"] == last && done["user"] == "etcd-syncer-promoted", "{done}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_promotion_discovers_the_peer_urls_as_its_new_user() -> Result<()> {
    let cluster = || Cluster::builder(Version::V3_6).secured(Login::Passwords);
    let mut pair = Pair::builder(cluster(), cluster()).start().await?;
    burst(&pair.primary.client().await?, 50).await?;
    pair.wait_in_sync().await?;
    pair.primary.kill(0)?;
    let ordered = pair.standby.ordered_args_via(&["auto".to_owned()])?;
    let args = [as_strs(&ordered), vec!["--yes", "--verbose"]].concat();
    let done = command("promote", &pair.standby, &args).await?;
    let printed = &done.stderr;
    ensure!(done.is_success() && !printed.contains("cannot discover"), "{printed}");
    Ok(())
}

/// etcd rejects a proposal from before a change of users, as it would reject a member's. etcd 3.4
/// reports its auth revision only as a metric.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn proposals_follow_the_auth_revision_of_the_standby() -> Result<()> {
    for version in [Version::V3_4, Version::V3_6] {
        let standby = Cluster::builder(version).secured(Login::Both);
        let pair = Pair::builder(version, standby).ordered();
        let mut pair = pair.args([NEVER_MERGE]).start().await?;
        wait_proposals(&mut pair).await?;
        pair.standby.client().await?.role_add("other").await?;
        let status = wait_proposals(&mut pair).await?;
        ensure!(status["ordered_writes"]["fallbacks"] == 0, "{status}");
        pair.wait_same().await?;
    }
    Ok(())
}
