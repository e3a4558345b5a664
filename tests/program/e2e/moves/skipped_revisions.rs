//! The primary of an aligned standby jumps far ahead, as in a long outage or a restore. A failover
//! must not mislead clients, and must end once the operator has stopped them.

use anyhow::{Result, ensure};
use etcd_syncer_harness::program::assert_contains_all;
use etcd_syncer_harness::{PATIENCE, Pair, Source, Version, seed, wait_same_keys_and_values};

const STOP: &str = "ALL CLIENTS ARE STOPPED";

/// Returns a pair whose standby has every key again, after its primary has skipped `revisions`.
async fn after_jump(revisions: i64) -> Result<Pair> {
    let builder = Pair::builder(Version::V3_6, Version::V3_6).source(Source::Watch);
    let builder = builder.key("first", "").seeded();
    let mut pair = builder.args(["--on-new-history=copy"]).start().await?;
    ensure!(pair.wait_in_sync().await?["revision"]["is_aligned"] == true);
    stop_instance(&mut pair).await?;
    let backup = tempfile::NamedTempFile::new()?;
    pair.primary.save(0, backup.path()).await?;
    let bump = format!("--bump-revision={revisions}");
    let flags = [bump.as_str(), "--mark-compacted"];
    pair.primary.restore_with(backup.path(), &flags).await?;
    pair.primary.client().await?.put("later", "", None).await?;
    pair.syncer.respawn()?;
    wait_same_keys_and_values(&pair.primary, &pair.standby, PATIENCE).await?;
    Ok(pair)
}

async fn stop_instance(pair: &mut Pair) -> Result<()> {
    pair.syncer.terminate()?;
    pair.syncer.wait_exit(PATIENCE).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_does_not_wait_for_hours_of_padding() -> Result<()> {
    let mut pair = Box::pin(after_jump(60_000_000)).await?;
    let status = pair.wait_in_sync().await?;
    ensure!(status["revision"]["is_aligned"] == true, "{status}");
    let risks = status["failover_risks"].to_string();
    assert_contains_all(&risks, &["\"padding\"", STOP])?;
    pair.try_move("switch", &[]).await?.assert_error(1, "padding-owed")?;
    pair.primary.client().await?.put("last", "", None).await?;
    pair.wait_in_sync().await?;

    pair.primary.kill_all()?;
    pair.try_move("promote", &[]).await?.assert_error(1, "revision-out-of-reach")?;
    let forecast = pair.run_move("promote", &["--clients-stopped", "--dry-run"]).await?;
    ensure!(forecast["clients"] == "below", "{forecast}");
    let report = pair.run_move("promote", &["--clients-stopped"]).await?;
    ensure!(report["clients"] == "below", "{report}");
    let mut standby = pair.standby.client().await?;
    ensure!(standby.get("last", None).await?.count() == 1);
    standby.put("after", "", None).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_billion_skipped_revisions_end_the_alignment_until_a_new_seed() -> Result<()> {
    let mut pair = Box::pin(after_jump(1_000_000_000)).await?;
    let revision = &pair.wait_in_sync().await?["revision"];
    ensure!(revision["is_too_far_below"] == true, "{revision}");
    ensure!(revision["standby"].as_i64() < Some(100), "{revision}");
    pair.syncer.wait_logged("alignment-lost").await?;
    pair.try_move("switch", &[]).await?.assert_error(1, "revision-out-of-reach")?;

    stop_instance(&mut pair).await?;
    Box::pin(seed(&pair.primary, &mut pair.standby, &["--source=watch"])).await?;
    pair.syncer.respawn()?;
    let revision = &pair.wait_in_sync().await?["revision"];
    ensure!(revision["is_aligned"] == true, "{revision}");
    ensure!(revision["standby"].as_i64() > Some(1_000_000_000));
    Ok(())
}
