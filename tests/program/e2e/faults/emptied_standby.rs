//! Tests a standby whose keys were deleted by another client, without a promotion.

use anyhow::{Context, Result, ensure};
use etcd_client::{DeleteOptions, TxnOp};
use etcd_syncer_harness::{
    PATIENCE, Pair, Version, command, damage_standby, error_id, report, run_quoted_commands,
    wait_phase, wait_same_keys_and_values,
};

/// The restarted instance must report the cause, and the commands that it suggests must refill the
/// standby.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn emptied_standby_is_refilled_by_the_suggested_commands() -> Result<()> {
    let pair = Pair::builder(Version::V3_6, Version::V3_6);
    let mut pair = pair.with_primary_endpoints().start().await?;
    let mut client = pair.primary.client().await?;
    client.put("a", "1", None).await?;
    wait_same_keys_and_values(&pair.primary, &pair.standby, PATIENCE).await?;

    let everything = DeleteOptions::new().with_from_key();
    let mut intruder = pair.standby.client().await?;
    intruder.delete("\0", Some(everything)).await?;
    client.put("b", "2", None).await?;
    let code = pair.syncer.wait_exit(PATIENCE).await?;
    ensure!(code != Some(0), "{}", pair.syncer.log()?);

    pair.syncer.respawn()?;
    let halted = pair
        .syncer
        .wait_status("a halt", PATIENCE, |status| status["halted"]["id"] == "acked-entries-lost");
    let halted = halted.await?;
    let reason = halted["halted"]["reason"].as_str().context("a reason")?;
    ensure!(reason.contains("--stream"), "{reason}");
    let learner = halted["member_id"].as_str().context("a member id")?;
    pair.primary.remove_member(u64::from_str_radix(learner, 16)?).await?;
    run_quoted_commands(reason).await?;
    pair.syncer.respawn()?;
    wait_phase(&mut pair.syncer, "streaming").await?;
    wait_same_keys_and_values(&pair.primary, &pair.standby, PATIENCE).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_switch_does_not_lose_a_key_that_was_deleted_in_the_standby() -> Result<()> {
    let pair = Pair::builder(Version::V3_6, Version::V3_6).key("a", "1");
    let pair = pair.with_primary_endpoints().start().await?;
    let urls = format!("--primary-endpoints={}", pair.primary.endpoints());
    wait_same_keys_and_values(&pair.primary, &pair.standby, PATIENCE).await?;
    damage_standby(&pair.standby.client().await?, vec![TxnOp::delete("a", None)]).await?;

    let refused = command("switch", &pair.standby, &["--yes", &urls]).await?;
    let printed = &refused.stderr;
    ensure!(
        !refused.is_success() && error_id(printed) == Some("standby-keys-deleted"),
        "{printed}"
    );
    report("check", &pair.standby, &["--repair", &urls]).await?;
    command("switch", &pair.standby, &["--dry-run", &urls]).await?.assert_success()
}
