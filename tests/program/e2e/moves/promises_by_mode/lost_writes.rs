//! The rows in which clients have seen more lost revisions than the fixed part of the margin.

use std::ffi::OsStr;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::Site::{Berlin, Paris};
use etcd_syncer_harness::go_client::GoClient;
use etcd_syncer_harness::{
    Cluster, Link, NamedSites, PATIENCE, Pair, Source, Syncer, Version, as_strs, attach_within,
    clusters, free_port, primary_args, read_keys, run_until_step_with, seed, tools,
};
use serde_json::Value;

use super::{Watches, assert_promises, move_clients, send, start_clients};

/// Starts the clients, and lets their locks change holders.
async fn busy_clients(primary: &Cluster) -> Result<GoClient> {
    let mut clients = start_clients(primary).await?;
    send(&mut clients, &["cut", "write 100", "contend", "requeue", "withdraw"]).await?;
    Ok(clients)
}

/// Returns the primary's last revision.
async fn write_unreplicated(clients: &mut GoClient, primary: &Cluster) -> Result<i64> {
    send(clients, &["lose", "write 2000"]).await?;
    Ok(read_keys(&primary.client().await?).await?.0)
}

async fn assert_opened_above(seen: i64, clients: &mut GoClient, new: &Cluster) -> Result<()> {
    let (opened_at, _) = read_keys(&new.client().await?).await?;
    ensure!(opened_at > seen, "opened at {opened_at}, but clients have seen {seen}");
    assert_promises(&move_clients(clients, new).await?, Watches::Cancelled)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn late_failover() -> Result<()> {
    tools::require(&["faketime"])?;
    let pair = Pair::builder(Version::V3_6, Version::V3_6).source(Source::Raft);
    let mut pair =
        Box::pin(pair.with_primary_endpoints().key("first", "").seeded().start()).await?;
    let mut clients = busy_clients(&pair.primary).await?;
    pair.wait_in_sync().await?;
    pair.syncer.kill()?;
    let seen = write_unreplicated(&mut clients, &pair.primary).await?;
    pair.primary.kill_all()?;

    let library =
        format!("/usr/lib/{}-linux-gnu/faketime/libfaketimeMT.so.1", std::env::consts::ARCH);
    let clock =
        [("LD_PRELOAD", &*library), ("FAKETIME", "+1d"), ("FAKETIME_DONT_FAKE_MONOTONIC", "1")];
    let clock = clock.map(|(name, value)| (name, OsStr::new(value)));
    let args = pair.move_args(&[])?;
    let args = as_strs(&args);
    let promoting = run_until_step_with("promote", &pair.standby, &args, &clock, "standby-opened");
    promoting.await?.finish().await?.assert_success()?;
    assert_opened_above(seen, &mut clients, &pair.standby).await
}

/// The leader's heartbeats arrive until the end, and their commit index is the learner's own.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failover_during_a_snapshot() -> Result<()> {
    let primary = Cluster::builder(Version::V3_6).snapshot_count(100).catch_up_entries(1_000);
    let (primary, mut standby) = clusters(primary, Version::V3_6).await?;
    primary.client().await?.put("large", vec![0; 1 << 20], None).await?;
    Box::pin(seed(&primary, &mut standby, &[])).await?;
    let builder = Syncer::builder(&primary, &standby)?.source(Source::Raft).peer_port(free_port()?);
    let link = Link::to(&builder.listen_url()).await?;
    let builder = builder.advertise(link.url.clone()).args(primary_args(&primary)?);
    let (syncer, _) = Box::pin(attach_within(&primary, builder, PATIENCE)).await?;
    let mut pair = Pair { syncer, primary, standby };
    let mut clients = busy_clients(&pair.primary).await?;
    pair.wait_in_sync().await?;

    pair.syncer.kill()?;
    let missed_at = Instant::now();
    let seen = write_unreplicated(&mut clients, &pair.primary).await?;
    link.pause_after(500_000);
    pair.syncer.respawn()?;
    link.wait_paused().await?;
    let knows_backlog = |status: &Value| status["lag"]["entries"].as_u64() > Some(2_000);
    pair.syncer.wait_status("the backlog", PATIENCE, knows_backlog).await?;
    let age = missed_at.elapsed().as_secs_f64();
    let loss = pair.syncer.status().await?["loss"].take();
    ensure!(loss["seconds"].as_f64().is_none_or(|seconds| seconds >= age), "{age} s: {loss}");

    pair.primary.kill_all()?;
    pair.run_move("promote", &[]).await?;
    assert_opened_above(seen, &mut clients, &pair.standby).await
}

/// Berlin is restored from an ordinary backup of paris, whose revision is not bumped.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn as_is() -> Result<()> {
    let both = clusters(Version::V3_6, Version::V3_6).await?;
    let mut sites = NamedSites::configure(both, Source::Raft, "")?;
    let mut clients = busy_clients(&sites[Paris]).await?;
    let backup = sites.path("backup.db");
    sites[Paris].save(0, &backup).await?;
    let seen = write_unreplicated(&mut clients, &sites[Paris]).await?;
    sites[Paris].kill_all()?;
    sites[Berlin].restore(&backup).await?;

    let report = sites.report("promote --to berlin --as-is").await?;
    ensure!(report["revision"].as_i64().context("no revision")? > seen, "{report}");
    assert_opened_above(seen, &mut clients, &sites[Berlin]).await
}
