//! Tests that concurrent `switch`, `promote` and `--abort` commands never leave both clusters
//! writable (split brain).

use anyhow::{Result, ensure};
use etcd_client::{AlarmAction, AlarmOptions, AlarmType, LeaseGrantOptions};
use etcd_syncer_harness::{
    Cluster, PATIENCE, Pair, STREAM, Version, as_strs, command, eventually, run_until_step,
    wait_phase,
};
use etcd_syncer_model::ledger::checkpoint::{Promotion, StreamRecord};
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_replica::standby::unfreeze_lease_id;

use super::old_primary::clear_alarms;

async fn start() -> Result<Pair> {
    let pair = Pair::start(Version::V3_6, Version::V3_6).await?;
    pair.wait_same().await?;
    Ok(pair)
}

/// Returns the promotion record in the standby, if the standby is fenced.
async fn promotion(standby: &Cluster) -> Result<Option<Promotion>> {
    let mut client = standby.client().await?;
    let stored = client.get(reserved::checkpoint_key(STREAM), None).await?;
    let record = stored.kvs().first().map(|kv| StreamRecord::decode(kv.value()));
    Ok(record.transpose()?.and_then(StreamRecord::promotion))
}

/// Returns whether the primary accepts writes, and whether the standby has been opened.
pub(crate) async fn accept_writes(pair: &Pair) -> Result<[bool; 2]> {
    let is_open = promotion(&pair.standby).await?.is_some_and(|record| record.is_open());
    let written = pair.primary.client().await?.put("late", "", None).await;
    Ok([written.is_ok(), is_open])
}

/// Aborts the promotion, and asserts that replication resumes.
async fn abort_and_resume(pair: &mut Pair) -> Result<()> {
    pair.try_move("promote", &["--abort"]).await?.assert_success()?;
    pair.syncer.respawn()?;
    wait_phase(&mut pair.syncer, "streaming").await?;
    pair.wait_same().await
}

/// The primary is unfrozen after the promotion has found it frozen.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn promotion_fails_when_the_primary_accepts_writes_again() -> Result<()> {
    let mut pair = start().await?;
    let args = pair.move_args(&[])?;
    let args = as_strs(&args);
    let switching = run_until_step("switch", &pair.standby, &args, "primary-frozen").await?;
    drop(switching);
    let promoting = run_until_step("promote", &pair.standby, &args, "replication-stopped").await?;
    pair.try_move("switch", &["--abort"]).await?.assert_success()?;
    let output = promoting.finish().await?;
    let printed = &output.stderr;
    ensure!(!output.is_success() && printed.contains("[primary-unfrozen]"), "{printed}");
    ensure!(accept_writes(&pair).await? == [true, false], "{printed}");
    abort_and_resume(&mut pair).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn abort_unfreezes_the_primary_even_if_the_standby_is_full() -> Result<()> {
    let pair = start().await?;
    let args = pair.move_args(&[])?;
    let args = as_strs(&args);
    drop(run_until_step("switch", &pair.standby, &args, "primary-frozen").await?);
    let mut full = AlarmOptions::new();
    full.with_member(pair.standby.member_id(0)?);
    let mut standby = pair.standby.client().await?.maintenance_client();
    let filling = standby.alarm(AlarmAction::Activate, AlarmType::Nospace, Some(full));
    filling.await?;
    let abort = pair.try_move("switch", &["--abort"]).await?;
    abort.assert_success()?;
    ensure!(accept_writes(&pair).await? == [true, false], "{abort:?}");
    Ok(())
}

/// The test acts as a `switch --abort` that inspected the standby before it was fenced.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn switchover_waits_for_a_concurrent_abort_and_then_fails() -> Result<()> {
    let mut pair = start().await?;
    let args = pair.move_args(&[])?;
    let args = as_strs(&args);
    let mut standby = pair.standby.client().await?;
    let unfreezing = LeaseGrantOptions::new().with_id(unfreeze_lease_id(STREAM).0);
    standby.lease_grant(600, Some(unfreezing)).await?;
    let unfreezing = async {
        eventually("the standby is fenced", PATIENCE, async || {
            ensure!(promotion(&pair.standby).await?.is_some());
            Ok(())
        })
        .await?;
        let client = pair.primary.client().await?;
        clear_alarms(&client, &[AlarmType::Nospace, AlarmType::Corrupt]).await?;
        client.kv_client().put("acknowledged", "", None).await?;
        standby.clone().lease_revoke(unfreeze_lease_id(STREAM).0).await?;
        anyhow::Ok(())
    };
    let (switched, unfrozen) = tokio::join!(command("switch", &pair.standby, &args), unfreezing);
    unfrozen?;
    let switched = switched?;
    switched.assert_failure()?;
    ensure!(accept_writes(&pair).await? == [true, false], "{switched:?}");
    abort_and_resume(&mut pair).await
}
