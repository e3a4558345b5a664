//! Tests losing the primary while an aligned standby has a backlog, when the instance or the
//! promotion is interrupted as well.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::mvcc_history::{burst, events, seeded_with_stopped_instance};
use crate::harness::{
    Cluster, Syncer, Version, attach, binary, cases, command, eventually, primary_args, read_keys,
    report, run_until_step, wait_in_sync, wait_phase,
};

const SOON: Duration = Duration::from_secs(60);

/// Kills the primary early in the replay of a backlog of `count` requests. Returns the standby, the
/// instance and the primary's last revision.
async fn lost(version: Version, cuts_log: bool, count: usize) -> Result<(Cluster, Syncer, i64)> {
    let (mut primary, standby, mut syncer) =
        Box::pin(seeded_with_stopped_instance(version, cuts_log)).await?;
    let last = burst(&primary.client().await?, count).await?;
    syncer.add_arg("--exact-replay-max=1h");
    syncer.respawn()?;
    let client = standby.client().await?;
    eventually("the replay has begun", SOON, async || {
        ensure!(
            cuts_log
                || syncer.status().await?["raft"]["committed"].as_u64() > Some(count as u64 + 5)
        );
        ensure!(read_keys(&client).await?.0 > 100);
        Ok(())
    })
    .await?;
    primary.kill(0)?;
    Ok((standby, syncer, last))
}

/// Clients have seen revisions beyond the margin that a promotion assumes without a known backlog.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn promotion_cancels_watches_from_the_lost_backlog() -> Result<()> {
    let (standby, mut syncer, last) = Box::pin(lost(Version::V3_6, true, 7_000)).await?;
    syncer.kill()?;
    let done = report("promote", &standby, &["--yes"]).await?;
    let held = done["revision"].as_i64().context("no revision")?;
    ensure!(
        done["missing_about"] == last - held && done["told_up_to"].as_i64() >= Some(last),
        "{done}"
    );
    ensure!(
        events(&standby.client().await?, last + 1, last + 1)
            .await?
            .is_none()
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shutdown_writes_the_backlog_of_a_lost_primary() -> Result<()> {
    let (standby, mut syncer, last) = Box::pin(lost(Version::V3_5, false, 3_000)).await?;
    // Let any heartbeat in flight arrive: it would make the primary appear healthy.
    tokio::time::sleep(Duration::from_millis(500)).await;
    syncer.terminate()?;
    ensure!(syncer.wait_exit(SOON).await? == Some(0));
    let dry = command("promote", &standby, &["--dry-run"]).await?;
    let text = String::from_utf8_lossy(&dry.stderr);
    ensure!(
        text.contains(&format!("revision {last} (")) && !text.contains("Backlog:"),
        "{text}"
    );
    let dry = command("promote", &standby, &["--dry-run", "--data-dir=nowhere"]).await?;
    ensure!(!dry.status.success(), "{dry:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restart_keeps_the_unfinished_snapshot_of_a_lost_primary() -> Result<()> {
    for version in cases(&[Version::V3_7, Version::V3_6, Version::V3_5]) {
        let (standby, mut syncer, last) = Box::pin(lost(*version, true, 2_500)).await?;
        syncer.kill()?;
        syncer.respawn()?;
        syncer
            .wait_status("its turn", SOON, |status| status["phase"] == "joining")
            .await?;
        let dry = command("promote", &standby, &["--dry-run"]).await?;
        let text = String::from_utf8_lossy(&dry.stderr);
        let printed = text.split('`').nth(1).with_context(|| text.to_string())?;
        let file = syncer.data_dir().join("unfinished.db");
        let printed = printed.replace("unfinished.db", &file.to_string_lossy());
        let mut replay = tokio::process::Command::new(binary());
        let replayed = replay.args(printed.split(' ').skip(1)).output().await?;
        ensure!(replayed.status.success(), "{replayed:?}");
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
    drop(run_until_step("promote", &standby, &args, "fenced").await?);
    primary.kill(0)?;
    let done = report("promote", &standby, &["--yes"]).await?;
    ensure!(done["missing_about"] == last - 2, "{done}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compaction_by_an_aborted_promotion_is_reported_by_switch() -> Result<()> {
    let (primary, standby, mut syncer) =
        Box::pin(seeded_with_stopped_instance(Version::V3_6, false)).await?;
    drop(run_until_step("promote", &standby, &["--yes"], "compacted there").await?);
    let aborted = command("promote", &standby, &["--abort"]).await?;
    ensure!(aborted.status.success(), "{aborted:?}");
    syncer.respawn()?;
    syncer
        .wait_status("in sync", SOON, |status| status["not_in_sync"].is_null())
        .await?;
    let urls = primary.endpoints();
    let dry = report(
        "switch",
        &standby,
        &["--dry-run", "--primary-endpoints", &urls],
    )
    .await?;
    ensure!(dry["clients"] == "merged", "{dry}");
    Ok(())
}

/// A running instance also knows about the writes that followed the halt.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entries_from_a_halt_on_are_reported_as_lost() -> Result<()> {
    for (is_running, lost) in [(false, "1 entry"), (true, "21 entries")] {
        let cluster = || Cluster::builder(Version::V3_6);
        let standby = cluster().extra_args(["--max-request-bytes=65536"]).start();
        let (mut primary, standby) = tokio::try_join!(cluster().start(), standby)?;
        let mut syncer = attach(&primary, &standby, &[&primary_args(&primary)?[0]]).await?;
        let mut client = primary.client().await?;
        client.put("first", "", None).await?;
        wait_in_sync(&mut syncer, &primary).await?;
        client.put("large", vec![0; 100_000], None).await?;
        wait_phase(&mut syncer, "halted").await?;
        for _ in 0..20 {
            client.put("later", "", None).await?;
        }
        let index = primary.status(0).await?.raft_index();
        let knows = |status: &serde_json::Value| status["raft"]["primary_index"] == index;
        syncer.wait_status("the last entry", SOON, knows).await?;
        if !is_running {
            syncer.kill()?;
        }
        primary.kill(0)?;
        let done = command("promote", &standby, &["--yes"]).await?;
        let text = String::from_utf8_lossy(&done.stdout);
        ensure!(
            text.contains(&format!("Data loss: unknown, at least {lost}.")),
            "{done:?}"
        );
    }
    Ok(())
}
