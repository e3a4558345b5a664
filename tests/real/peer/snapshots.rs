//! Tests with snapshots from real leaders: receiving one, holding its request during writes to the
//! primary, and resuming from it.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::{Cluster, ClusterBuilder, PATIENCE, Version, eventually, on};
use etcd_syncer_net::peer::TransportConfig;
use etcd_syncer_net::peer::snapshot::TransferPhase;
use etcd_syncer_source::raft::learner::LearnerEnd;

use super::test_learner::{
    JoinedTransport, assert_bbolt, empty_log, put, snapshot_status, snapshots_begun,
};

/// A primary that retains as little log as its etcd version allows.
fn short_log_primary(version: Version) -> ClusterBuilder {
    let builder = Cluster::builder(version).snapshot_count(100);
    match version {
        Version::V3_4 => builder,
        Version::V3_5 | Version::V3_6 | Version::V3_7 => builder.catch_up_entries(10),
    }
}

/// Enough entries to make that primary compact its log.
fn entries_to_compact(version: Version) -> usize {
    match version {
        Version::V3_4 => 5500,
        Version::V3_5 | Version::V3_6 | Version::V3_7 => 1000,
    }
}

/// An empty learner receives a snapshot, takes ten seconds to install it, and then follows the log.
async fn resumes_from_held_snapshot(version: Version) -> Result<()> {
    let mut primary = short_log_primary(version).start().await?;
    put(&primary, "early", entries_to_compact(version)).await?;
    let (us, inbox) = JoinedTransport::join(&primary, TransportConfig::default()).await?;
    let mut learning = us.learn(empty_log(), inbox);
    let snapshot = learning.snapshot().await?;

    assert_bbolt(snapshot.database.path());
    let (revision, keys) = snapshot_status(version, snapshot.database.path()).await?;
    let early = i64::try_from(entries_to_compact(version))?;
    ensure!(revision > early, "revision {revision}");
    ensure!(keys >= u64::try_from(early)?, "{keys} keys");
    let applied = primary.status(0).await?.raft_index();
    let index = snapshot.at.index;
    ensure!(index.0 <= applied, "{index} of {applied}");
    ensure!(index.0 + 5 > applied, "{index} of {applied}");
    let listed = primary.member_list().await?;
    let listed: BTreeSet<u64> = listed.iter().map(|member| member.id()).collect();
    let group = snapshot.at.members.conf_state();
    let members = group.voters.iter().chain(&group.learners);
    ensure!(members.copied().collect::<BTreeSet<_>>() == listed);
    ensure!(group.learners == [us.found.identity.us.0], "{group:?}");
    let shown = us.transport.snapshot_progress().unwrap();
    ensure!(shown.bytes == snapshot.database.bytes(), "{shown:?}");
    ensure!(matches!(shown.phase, TransferPhase::Held), "{shown:?}");

    // Write far more entries than the log normally retains, while the request is held. The sleeps
    // outlast the 5 s timeouts of etcd's peer connections, and may take any longer.
    for _ in 0..10 {
        put(&primary, "held", 300).await?;
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    let over = us.transport.stats().snapshots_cancelled.value();
    ensure!(over == 0, "the leader's request was cancelled");

    learning.resume_from(snapshot);
    put(&primary, "late", 500).await?;
    let last = primary.status(0).await?.raft_index();
    learning.follow_to(last).await?;
    // The keys under `held` were written ten times each.
    let puts = i64::try_from(learning.put.len())?;
    ensure!(puts >= 10 * 300 + 500, "{puts} puts after {index}");
    let now = primary.client().await?.get("early/0", None).await?;
    let now = now.header().context("a header")?.revision();
    ensure!(revision + puts == now, "{revision} + {puts} puts, not {now}");

    // The leader is healthy, and sends no further snapshot however long the test waits.
    let all = primary.status(0).await?.raft_index();
    learning.follow_to(all).await?;
    tokio::time::sleep(Duration::from_secs(2)).await;
    ensure!(snapshots_begun(&primary, 0).await? == 1.0, "more than one snapshot");
    ensure!(us.transport.stats().snapshots_begun.value() == 1);
    ensure!(us.transport.stats().snapshots_installed.value() == 1);
    let spooled = std::fs::read_dir(us.spool())?.count();
    ensure!(spooled == 0, "{spooled} files are left in the spool");
    ensure!(primary.member_logs(0)?.contains("sent database snapshot"));
    primary.process(0)?;
    learning.stop().await?;
    us.leave().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn learner_resumes_from_a_snapshot_held_during_writes() -> Result<()> {
    on(&[Version::V3_5], resumes_from_held_snapshot).await
}

/// Rule H13 with a real leader: while the spool is unusable, snapshots are sent at growing
/// intervals. Once the spool works, one more snapshot is enough.
async fn backs_off_failing_snapshots(version: Version) -> Result<()> {
    let primary = short_log_primary(version).start().await?;
    put(&primary, "early", entries_to_compact(version)).await?;
    let directory = tempfile::tempdir()?;
    let spool = directory.path().join("spool");
    std::fs::write(&spool, "not a directory")?;
    let config = TransportConfig {
        spool: Some(spool.clone()),
        snapshot_retry_min: Duration::from_secs(4),
        ..TransportConfig::default()
    };
    let started = Instant::now();
    let (us, inbox) = JoinedTransport::join(&primary, config).await?;
    let mut learning = us.learn(empty_log(), inbox);
    eventually("two snapshots fail", PATIENCE, async || {
        ensure!(us.transport.stats().snapshots_failed.value() >= 2);
        Ok(())
    })
    .await?;
    std::fs::remove_file(&spool)?;
    let snapshot = learning.snapshot().await?;
    let elapsed = started.elapsed();
    ensure!(elapsed >= Duration::from_secs(4 + 8), "{elapsed:?}");
    learning.resume_from(snapshot);
    put(&primary, "late", 100).await?;
    let last = primary.status(0).await?.raft_index();
    learning.follow_to(last).await?;
    let sent = snapshots_begun(&primary, 0).await?;
    // After each failure, the leader may resend once before it marks the learner inactive.
    let failed = f64::from(u32::try_from(us.transport.stats().snapshots_failed.value())?);
    let expected = failed + 1.0..=2.0 * failed + 1.0;
    ensure!(expected.contains(&sent), "{sent} snapshots, {failed} failures");
    us.leave().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn h13_failing_snapshots_are_resent_with_backoff() -> Result<()> {
    on(&[Version::V3_4], backs_off_failing_snapshots).await
}

/// Leadership moves during an installation. The old leader's request is aborted immediately, and
/// the learner resumes from that snapshot or from the new leader's.
async fn resumes_after_leadership_transfer(version: Version) -> Result<()> {
    let mut primary = short_log_primary(version).members(3).start().await?;
    put(&primary, "early", entries_to_compact(version)).await?;
    let old = primary.leader().await?;
    let (us, inbox) = JoinedTransport::join(&primary, TransportConfig::default()).await?;
    let mut learning = us.learn(empty_log(), inbox);
    let mut snapshot = learning.snapshot().await?;
    primary.move_leader((old + 1) % 3).await?;
    eventually("the old leader's request is cancelled", PATIENCE, async || {
        ensure!(us.transport.stats().snapshots_cancelled.value() == 1);
        Ok(())
    })
    .await?;
    eventually("the old leader sends nothing", PATIENCE, async || {
        let name = "etcd_network_snapshot_send_inflights_total{";
        let sends = primary.metric(old, name).await?;
        ensure!(sends == 0.0, "{sends} snapshots");
        Ok(())
    })
    .await?;
    // Each member compacts its log independently, so the first snapshot may or may not be enough.
    put(&primary, "held", 1000).await?;
    let mut snapshots = 1;
    loop {
        learning.resume_from(snapshot);
        let last = primary.status(0).await?.raft_index();
        if let Err(error) = learning.follow_to(last).await {
            snapshot = learning.snapshot().await.context(error)?;
            snapshots += 1;
            continue;
        }
        put(&primary, "late", 100).await?;
        let last = primary.status(0).await?.raft_index();
        learning.follow_to(last).await?;
        break;
    }
    ensure!(snapshots <= 2, "{snapshots} snapshots");
    us.leave().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_transfer_cancels_a_held_snapshot_request() -> Result<()> {
    on(&[Version::V3_7], resumes_after_leadership_transfer).await
}

/// A leader that is killed during the installation and restarted needs no second snapshot if its
/// log still reaches back to the first.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_restart_during_installation_needs_no_second_snapshot() -> Result<()> {
    let mut primary = short_log_primary(Version::V3_6).start().await?;
    put(&primary, "early", 3000).await?;
    let (us, inbox) = JoinedTransport::join(&primary, TransportConfig::default()).await?;
    let mut learning = us.learn(empty_log(), inbox);
    let snapshot = learning.snapshot().await?;
    primary.kill(0)?;
    eventually("the request is cancelled", PATIENCE, async || {
        ensure!(us.transport.stats().snapshots_cancelled.value() == 1);
        Ok(())
    })
    .await?;
    primary.restart(0).await?;
    put(&primary, "late", 5).await?;
    learning.resume_from(snapshot);
    let last = primary.status(0).await?.raft_index();
    learning.follow_to(last).await?;
    ensure!(us.transport.stats().snapshots_begun.value() == 1);
    us.leave().await
}

/// The leader's request and streams break during the installation. When it sends another snapshot,
/// the learner acknowledges the first, and the leader continues from its log.
async fn acknowledges_snapshot_late(version: Version) -> Result<()> {
    let primary = short_log_primary(version).start().await?;
    put(&primary, "early", entries_to_compact(version)).await?;
    // Shorter than the interval between link heartbeats.
    let silence = Duration::from_secs(1);
    let config = TransportConfig { stream_idle_timeout: silence, ..TransportConfig::default() };
    let (us, inbox) = JoinedTransport::join(&primary, config).await?;
    let mut learning = us.learn(empty_log(), inbox);
    let snapshot = learning.snapshot().await?;
    let standby_error = &learning.running.standby_error;
    standby_error.send_replace(Some(etcd_syncer_base::text::Message::plain("no space").into()));
    let stats = us.transport.stats();
    eventually("the request is cancelled", PATIENCE, async || {
        ensure!(stats.snapshots_cancelled.value() == 1);
        Ok(())
    })
    .await?;
    standby_error.send_replace(None);
    for is_up in [false, true] {
        // The stream is down only briefly, so this polls at a fixed, short interval.
        let is_reached = || us.transport.streams()[0].msgapp_dialled == is_up;
        etcd_syncer_fakes::peer::harness::eventually(is_reached).await;
    }
    learning.resume_from(snapshot);
    put(&primary, "late", 5).await?;
    let last = primary.status(0).await?.raft_index();
    learning.follow_to(last).await?;
    ensure!(stats.refused.value() > 0, "the first acknowledgement was not withheld");
    ensure!(stats.snapshots_begun.value() == 1);
    us.leave().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn late_ack_avoids_a_second_snapshot_transfer() -> Result<()> {
    on(&[Version::V3_5], acknowledges_snapshot_late).await
}

/// If the learner is removed while a snapshot is held, the leader aborts the request and the
/// learner reports the removal.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removal_during_installation_is_reported() -> Result<()> {
    let mut primary = short_log_primary(Version::V3_6).start().await?;
    put(&primary, "early", 1000).await?;
    let (us, inbox) = JoinedTransport::join(&primary, TransportConfig::default()).await?;
    let mut learning = us.learn(empty_log(), inbox);
    let _snapshot = learning.snapshot().await?;
    primary.remove_member(us.found.identity.us.0).await?;
    let end = tokio::time::timeout(PATIENCE, &mut learning.running.end).await??;
    ensure!(matches!(end, LearnerEnd::Removed(_)), "{end}");
    ensure!(us.transport.stats().snapshots_cancelled.value() == 1);
    us.leave().await
}
