//! Tests a standby whose keys were deleted by another client, without a promotion.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_client::{DeleteOptions, TxnOp};

use crate::harness::{
    Cluster, Version, attach, command, damage_standby, report, run_quoted_commands, wait_phase,
    wait_same_keys_and_values,
};

const SOON: Duration = Duration::from_secs(30);

/// The restarted instance must report the cause, and the commands that it suggests must refill the
/// standby.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn emptied_standby_is_refilled_by_the_suggested_commands() -> Result<()> {
    let cluster = || Cluster::builder(Version::V3_6).start();
    let (mut primary, standby) = tokio::try_join!(cluster(), cluster())?;
    let urls = primary.endpoints();
    let urls = format!("--primary-endpoints={urls}");
    let mut syncer = attach(&primary, &standby, &[&urls]).await?;
    let mut client = primary.client().await?;
    client.put("a", "1", None).await?;
    wait_same_keys_and_values(&primary, &standby, SOON).await?;

    let everything = DeleteOptions::new().with_from_key();
    let mut there = standby.client().await?;
    there.delete("\0", Some(everything)).await?;
    client.put("b", "2", None).await?;
    let ended = syncer.wait_exit(SOON).await?;
    ensure!(ended != Some(0), "{}", syncer.log()?);

    syncer.respawn()?;
    let halted = syncer.wait_status("a halt", SOON, |status| {
        let reason = status["halted"]["reason"].as_str().unwrap_or_default();
        reason.contains("the standby was emptied")
    });
    let halted = halted.await?;
    let reason = halted["halted"]["reason"].as_str().context("a reason")?;
    for words in ["another --stream", "restart etcd-syncer"] {
        ensure!(reason.contains(words), "{reason}");
    }
    let learner = halted["member_id"].as_str().context("a member id")?;
    primary
        .remove_member(u64::from_str_radix(learner, 16)?)
        .await?;
    run_quoted_commands(reason).await?;
    syncer.respawn()?;
    wait_phase(&mut syncer, "streaming").await?;
    wait_same_keys_and_values(&primary, &standby, SOON).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_switch_does_not_lose_a_key_that_was_deleted_in_the_standby() -> Result<()> {
    let cluster = || Cluster::builder(Version::V3_6).start();
    let (primary, standby) = tokio::try_join!(cluster(), cluster())?;
    let urls = format!("--primary-endpoints={}", primary.endpoints());
    let _syncer = attach(&primary, &standby, &[&urls]).await?;
    primary.client().await?.put("a", "1", None).await?;
    wait_same_keys_and_values(&primary, &standby, SOON).await?;
    damage_standby(&standby.client().await?, vec![TxnOp::delete("a", None)]).await?;

    let refused = command("switch", &standby, &["--yes", &urls]).await?;
    let printed = String::from_utf8_lossy(&refused.stderr);
    ensure!(
        !refused.status.success() && printed.contains("is missing 1 key"),
        "{printed}"
    );
    report("check", &standby, &["--repair", &urls]).await?;
    let again = command("switch", &standby, &["--dry-run", &urls]).await?;
    ensure!(again.status.success(), "{again:?}");
    Ok(())
}
