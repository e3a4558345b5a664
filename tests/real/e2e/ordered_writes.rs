//! Tests ordered writes through the standby's peer port, and the fallback to its client API.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::mvcc_history::{burst, events, seeded_with_stopped_instance};
use crate::harness::zookeeper::Relay;
use crate::harness::{
    Cluster, Login, Source, Syncer, Version, assert_aligned, attach, attach_within, binary, cases,
    command, report, seed, wait_in_sync,
};

const SOON: Duration = Duration::from_secs(60);
const BURST: usize = 600;

fn proposed(status: &Value) -> u64 {
    status["ordered_writes"]["proposed"].as_u64().unwrap_or(0)
}

/// Builds a backlog, so that transactions are chained however fast the machine is.
async fn backlog(primary: &Cluster, syncer: &mut Syncer) -> Result<i64> {
    syncer.pause()?;
    let last = burst(&primary.client().await?, BURST).await?;
    syncer.resume()?;
    Ok(last)
}

async fn assert_same_history(primary: &Cluster, standby: &Cluster, from: i64) -> Result<()> {
    let (one, other) = (primary.client().await?, standby.client().await?);
    let last = burst(&one, 2).await?;
    Box::pin(assert_aligned(primary, standby)).await?;
    let wanted = events(&one, from, last).await?;
    ensure!(wanted.is_some() && events(&other, from, last).await? == wanted);
    Ok(())
}

/// Builds backlogs until one is written through the peer port.
async fn wait_proposals(primary: &Cluster, syncer: &mut Syncer) -> Result<()> {
    let before = proposed(&syncer.status().await?);
    for _ in 0..10 {
        backlog(primary, syncer).await?;
        let status = wait_in_sync(syncer, primary).await?;
        if proposed(&status) > before && status["ordered_writes"]["fallback"].is_null() {
            return Ok(());
        }
    }
    anyhow::bail!("nothing is proposed: {}", syncer.log()?)
}

async fn status_text(syncer: &Syncer) -> Result<String> {
    let mut status = tokio::process::Command::new(binary());
    let status = status.args(["status", "--listen-status", &syncer.status_address()]);
    let text = String::from_utf8(status.output().await?.stdout)?;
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
        let (primary, mut standby) = tokio::try_join!(cluster(1).start(), cluster(3).start())?;
        let first = burst(&primary.client().await?, 2).await?;
        seed(&primary, &mut standby, &[]).await?;
        let targets = standby.peer_urls().into_iter();
        let targets = Vec::from_iter(targets.map(|url| url.replace("https://", "")));
        let relays =
            futures_util::future::try_join_all(targets.iter().map(|to| Relay::to(to))).await?;
        let urls = Vec::from_iter(relays.iter().map(|it| format!("https://{}", it.address)));
        let builder = Syncer::builder(&primary, &standby)?.args(["--lock-ttl=1m"]);
        let builder = builder.args(standby.ordered_args_via(&urls)?);
        let (mut syncer, _) = Box::pin(attach_within(&primary, builder, SOON)).await?;
        wait_proposals(&primary, &mut syncer).await?;
        ensure!(status_text(&syncer).await?.contains("with ordered writes"));

        let before = syncer.log()?.matches("falling back").count();
        relays.iter().for_each(|relay| relay.redirect_to(None));
        backlog(&primary, &mut syncer).await?;
        wait_in_sync(&mut syncer, &primary).await?;
        ensure!(syncer.metric("etcd_syncer_ordered_writes_fallback").await? == 1.0);
        ensure!(
            status_text(&syncer)
                .await?
                .contains("fell back to the client API")
        );
        ensure!(syncer.log()?.matches("falling back").count() == before + 1);
        for (relay, target) in relays.iter().zip(&targets) {
            relay.redirect_to(Some(target));
        }
        let has_resumed = |status: &Value| status["ordered_writes"]["fallback"].is_null();
        syncer.wait_status("a retry", SOON, has_resumed).await?;

        let next = (standby.leader().await? + 1) % 3;
        backlog(&primary, &mut syncer).await?;
        standby.move_leader(next).await?;
        wait_proposals(&primary, &mut syncer).await?;
        backlog(&primary, &mut syncer).await?;
        standby.kill(next)?;
        wait_proposals(&primary, &mut syncer).await?;
        standby.restart(next).await?;
        assert_same_history(&primary, &standby, first + 1).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_is_replayed_and_a_promotion_pads_through_the_peer_port() -> Result<()> {
    let (mut primary, standby, mut syncer) =
        Box::pin(seeded_with_stopped_instance(Version::V3_7, true)).await?;
    burst(&primary.client().await?, 2_000).await?;
    let args = standby.ordered_args()?;
    syncer.respawn_with(&args)?;
    let status = wait_in_sync(&mut syncer, &primary).await?;
    ensure!(
        syncer.installations()?.len() == 1 && proposed(&status) > 1_000,
        "{status}"
    );
    assert_same_history(&primary, &standby, 2).await?;
    primary.kill(0)?;
    let requests = async || {
        let address = standby.client_address(0)?;
        let metrics = crate::harness::http_get(&address, "/metrics").await?.body;
        let is_txn =
            |line: &&str| line.starts_with("grpc_server_started_total{grpc_method=\"Txn\"");
        let count = metrics
            .lines()
            .find(is_txn)
            .and_then(|line| line.rsplit(' ').next());
        anyhow::Ok(count.context("no count of transactions")?.parse::<f64>()?)
    };
    let before = requests().await?;
    let done = report("promote", &standby, &["--yes", &args[0]]).await?;
    let raised = done["told_up_to"].as_i64().zip(done["revision"].as_i64());
    ensure!(
        raised.is_some_and(|(to, from)| to >= from + 5_000),
        "{done}"
    );
    let sent = requests().await? - before;
    ensure!(sent < 100.0, "{sent} transactions through the client API");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_watch_source_uses_the_peer_port() -> Result<()> {
    let cluster = || Cluster::builder(Version::V3_5).start();
    let (primary, mut standby) = tokio::try_join!(cluster(), cluster())?;
    let first = burst(&primary.client().await?, 2).await?;
    seed(&primary, &mut standby, &["--source=watch"]).await?;
    let builder = Syncer::builder(&primary, &standby)?.source(Source::Watch);
    let builder = builder.args(standby.ordered_args()?);
    let (mut syncer, _) = Box::pin(attach_within(&primary, builder, SOON)).await?;
    wait_proposals(&primary, &mut syncer).await?;
    assert_same_history(&primary, &standby, first + 1).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_proposed_to_a_primary_passed_as_standby_peer_url() -> Result<()> {
    let cluster = || Cluster::builder(Version::V3_5).start();
    let (primary, standby) = tokio::try_join!(cluster(), cluster())?;
    let mut syncer = attach(&primary, &standby, &[&primary.ordered_args()?[0]]).await?;
    let reason = format!("belongs to cluster {:x}", primary.cluster_id().await?);
    let names_it = |status: &Value| {
        status["ordered_writes"]["fallback"]
            .to_string()
            .contains(&reason)
    };
    syncer.wait_status("the reason", SOON, names_it).await?;
    let before = primary.status(0).await?.raft_index();
    backlog(&primary, &mut syncer).await?;
    let status = wait_in_sync(&mut syncer, &primary).await?;
    let entries = primary.status(0).await?.raft_index() - before;
    // The margin allows for other entries: a new cluster also logs its cluster version.
    ensure!(
        entries < BURST as u64 + 5 && proposed(&status) == 0,
        "{entries}: {status}"
    );
    Ok(())
}

/// The promotion removes the certificate's user, and continues as a user with a password.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_promotion_with_a_certificate_and_a_password_completes() -> Result<()> {
    let cluster = || Cluster::builder(Version::V3_6).secured(Login::Both);
    let (mut primary, standby) = tokio::try_join!(cluster().start(), cluster().start())?;
    let args = standby.ordered_args()?;
    let args = Vec::from_iter(args.iter().map(String::as_str));
    let mut syncer = attach(&primary, &standby, &args).await?;
    let last = burst(&primary.client().await?, 50).await?;
    wait_in_sync(&mut syncer, &primary).await?;
    primary.kill(0)?;
    let done = command(
        "promote",
        &standby,
        &[&args[..], &["--yes", "--json"]].concat(),
    )
    .await?;
    let printed = String::from_utf8_lossy(&done.stderr);
    ensure!(
        done.status.success() && !printed.contains("not apply"),
        "{printed}"
    );
    let done: Value = serde_json::from_slice(&done.stdout)?;
    ensure!(
        done["revision"] == last && done["user"] == "etcd-syncer-promoted",
        "{done}"
    );
    Ok(())
}
