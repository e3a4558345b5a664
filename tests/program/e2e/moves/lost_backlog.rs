//! Tests losing the primary while an aligned standby has a backlog, when the instance or the
//! promotion is interrupted as well.

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::{
    Capture as _, Cluster, Link, PATIENCE, Pair, SMALL_MARGIN, Version, binary, cases, command,
    read_keys, report, run_until_step, run_until_step_with, wait_in_sync, wait_phase,
};
use serde_json::Value;

use crate::e2e::replication::mvcc_history::{
    PATIENT, advance_until, behind_paused_link, burst, events, seeded_with_stopped_instance,
};

/// Holds the instance early in the replay of a backlog of `count` requests, and kills the primary.
/// Also returns the paused link to the standby, and the primary's last revision.
async fn lose_primary(
    version: Version,
    compacts_log: bool,
    count: usize,
    args: &[&str],
) -> Result<(Pair, Link, i64)> {
    let (mut pair, link) = Box::pin(behind_paused_link(version, compacts_log)).await?;
    let last = burst(&pair.primary.client().await?, count).await?;
    let index = pair.primary.status(0).await?.raft_index();
    pair.syncer.respawn_with(args.iter().copied())?;
    advance_until(&pair, &link, |status, revision| {
        let is_received = compacts_log || status["raft"]["committed"].as_u64() >= Some(index);
        is_received && revision > 20
    })
    .await?;
    pair.primary.kill(0)?;
    let (replayed, _) = read_keys(&pair.standby.client().await?).await?;
    ensure!(replayed < last / 2, "{replayed} of {last}");
    Ok((pair, link, last))
}

/// Clients have seen revisions beyond the margin that a promotion assumes without a known backlog.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn promotion_cancels_watches_from_the_lost_backlog() -> Result<()> {
    let (mut pair, _link, last) =
        Box::pin(lose_primary(Version::V3_6, true, 5_500, &PATIENT)).await?;
    pair.syncer.kill()?;
    let standby = pair.standby;
    let done = report("promote", &standby, &["--yes"]).await?;
    let replicated = done["revision"].as_i64().context("no revision")?;
    ensure!(last - replicated > 5_000, "the backlog is within the margin: {done}");
    ensure!(
        done["missing_about"] == last - replicated && done["told_up_to"].as_i64() >= Some(last),
        "{done}"
    );
    ensure!(events(&standby.client().await?, last + 1, last + 1).await?.is_none());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shutdown_writes_the_backlog_of_a_lost_primary() -> Result<()> {
    let (pair, link, last) = Box::pin(lose_primary(Version::V3_5, false, 600, &PATIENT)).await?;
    let mut syncer = pair.syncer;
    let standby = pair.standby;
    // A heartbeat that arrived after the signal would make the primary appear healthy.
    let is_lost = |status: &Value| status["raft"]["last_heard_seconds"].as_f64() > Some(1.0);
    syncer.wait_status("contact is lost", PATIENCE, is_lost).await?;
    syncer.terminate()?;
    syncer.wait_logged("writing-backlog-before-shutdown").await?;
    link.resume();
    ensure!(syncer.wait_exit(PATIENCE).await? == Some(0));
    let dry = command("promote", &standby, &["--dry-run"]).await?;
    let text = &dry.stderr;
    ensure!(text.contains(&format!("revision {last} (")) && !text.contains("Backlog:"), "{text}");
    command("promote", &standby, &["--dry-run", "--data-dir=nowhere"]).await?.assert_failure()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restart_keeps_the_unfinished_snapshot_of_a_lost_primary() -> Result<()> {
    for version in cases(&[Version::V3_7, Version::V3_6, Version::V3_5]) {
        let args = ["--exact-replay-max=1h"];
        let (pair, link, last) = Box::pin(lose_primary(*version, true, 1_000, &args)).await?;
        let mut syncer = pair.syncer;
        let standby = pair.standby;
        syncer.kill()?;
        link.resume();
        syncer.respawn()?;
        syncer
            .wait_status("the phase is joining", PATIENCE, |status| status["phase"] == "joining")
            .await?;
        let dry = command("promote", &standby, &["--dry-run"]).await?;
        let text = &dry.stderr;
        let printed = text.split('`').nth(1).with_context(|| text.to_string())?;
        let file = syncer.data_dir().join("unfinished.db");
        let printed = printed.replace("unfinished.db", &file.to_string_lossy());
        let mut replay = tokio::process::Command::new(binary());
        replay.args(printed.split(' ').skip(1)).capture().await?.assert_success()?;
        let done = report("promote", &standby, &["--yes"]).await?;
        ensure!(done["revision"] == last, "{done}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retried_promotion_reports_the_loss_that_the_first_attempt_saw() -> Result<()> {
    let (mut primary, standby, _syncer) =
        Box::pin(seeded_with_stopped_instance(Version::V3_6, false)).await?;
    let last = burst(&primary.client().await?, 400).await?;
    let urls = primary.endpoints();
    let args = ["--yes", "--force", "--primary-endpoints", &urls];
    drop(run_until_step("promote", &standby, &args, "standby-fenced").await?);
    primary.kill(0)?;
    let done = report("promote", &standby, &["--yes"]).await?;
    ensure!(done["missing_about"] == last - 2, "{done}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compaction_by_an_aborted_promotion_is_reported_by_switch() -> Result<()> {
    let (primary, standby, mut syncer) =
        Box::pin(seeded_with_stopped_instance(Version::V3_6, false)).await?;
    // An abort recognises the raised revision by a distance of over 1,000 from the checkpoint.
    let margin = [(SMALL_MARGIN[0].0, "5000".as_ref())];
    drop(run_until_step_with("promote", &standby, &["--yes"], &margin, "revision-raised").await?);
    command("promote", &standby, &["--abort"]).await?.assert_success()?;
    syncer.respawn()?;
    syncer.wait_status("in sync", PATIENCE, |status| status["not_in_sync"].is_null()).await?;
    let urls = primary.endpoints();
    let dry = report("switch", &standby, &["--dry-run", "--primary-endpoints", &urls]).await?;
    ensure!(dry["clients"] == "merged", "{dry}");
    Ok(())
}

/// A running instance also knows about the writes that followed the halt.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entries_from_a_halt_on_are_reported_as_lost() -> Result<()> {
    for (is_running, lost) in [(false, "1 entry"), (true, "21 entries")] {
        let small = Cluster::builder(Version::V3_6).extra_args(["--max-request-bytes=65536"]);
        let pair = Pair::builder(Version::V3_6, small).with_primary_endpoints();
        let Pair { mut syncer, mut primary, standby } = pair.start().await?;
        let mut client = primary.client().await?;
        client.put("first", "", None).await?;
        wait_in_sync(&mut syncer, &primary).await?;
        client.put("large", vec![0; 100_000], None).await?;
        wait_phase(&mut syncer, "halted").await?;
        for _ in 0..20 {
            client.put("later", "", None).await?;
        }
        let index = primary.status(0).await?.raft_index();
        let is_known = |status: &Value| status["raft"]["primary_index"] == index;
        syncer.wait_status("the last entry", PATIENCE, is_known).await?;
        if !is_running {
            syncer.kill()?;
        }
        primary.kill(0)?;
        let done = command("promote", &standby, &["--yes"]).await?;
        let text = &done.stdout;
        ensure!(text.contains(&format!("Data loss: unknown, at least {lost}.")), "{done:?}");
    }
    Ok(())
}
