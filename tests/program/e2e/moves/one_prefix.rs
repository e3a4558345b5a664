//! Tests the move of one prefix out of a primary that keeps serving its other keys.

use std::convert::Infallible;
use std::time::Duration;

use anyhow::{Result, ensure};
use etcd_client::{Client, PutOptions};
use etcd_syncer_harness::{PATIENCE, Pair, Source, Version, as_strs, eventually, run_until_step};

use super::old_primary::wait_guard;

const STOPPED: &str = "--clients-stopped";

async fn write_other_keys(mut client: Client) -> Result<Infallible> {
    loop {
        client.put("/red/busy", "", None).await?;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// The primary gets a put, and then a deletion, that the standby lacks.
async fn unreplicated_changes_are_refused(pair: &mut Pair) -> Result<()> {
    let mut client = pair.primary.client().await?;
    for change in ["key \"/blue/late\" was written", "was deleted"] {
        pair.syncer.pause()?;
        if change.ends_with("written") {
            client.put("/blue/late", "", None).await?;
        } else {
            client.delete("/blue/late", None).await?;
        }
        let refused = pair.try_move("promote", &[STOPPED]).await?;
        refused.assert_error(1, "keys-still-written")?;
        ensure!(refused.stderr.contains(change), "{refused:?}");
        pair.syncer.resume()?;
        wait_replicated(pair).await?;
    }
    Ok(())
}

async fn wait_replicated(pair: &Pair) -> Result<()> {
    let dry_run =
        async || pair.try_move("promote", &[STOPPED, "--dry-run"]).await?.assert_success();
    eventually("the keys are equal", PATIENCE, dry_run).await
}

async fn a_write_after_the_fence_is_refused(pair: &mut Pair) -> Result<()> {
    let args = pair.move_args(&[STOPPED])?;
    let fenced =
        run_until_step("promote", &pair.standby, &as_strs(&args), "standby-fenced").await?;
    pair.primary.client().await?.put("/blue/key", "last", None).await?;
    fenced.finish().await?.assert_error(1, "keys-still-written")?;
    pair.try_move("promote", &["--abort"]).await?.assert_success()?;
    wait_replicated(pair).await
}

async fn move_blue(pair: &mut Pair) -> Result<()> {
    let mut old = pair.primary.client().await?;
    let lease = old.lease_grant(600, None).await?.id();
    old.put("/blue/leased", "", Some(PutOptions::new().with_lease(lease))).await?;
    wait_replicated(pair).await?;
    let refused = pair.try_move("promote", &[]).await?;
    refused.assert_error(1, "primary-accepts-writes")?;
    ensure!(refused.stderr.contains(STOPPED), "{refused:?}");
    unreplicated_changes_are_refused(pair).await?;
    a_write_after_the_fence_is_refused(pair).await?;

    let moved = pair.try_move("promote", &[STOPPED]).await?;
    let printed = moved.printed();
    moved.assert_success()?;
    ensure!(
        printed.contains("Data loss: none.\n") && !printed.contains("split brain"),
        "{printed}"
    );
    let found = pair.standby.client().await?.get("/blue/key", None).await?;
    ensure!(found.kvs().iter().any(|kv| kv.value() == b"last"), "{found:?}");

    // The lease of a stopped client ends, which is no write of that client.
    old.lease_revoke(lease).await?;
    pair.syncer.kill()?;
    pair.syncer.respawn()?;
    let status = wait_guard(pair, "serves_other_keys", 0).await?;
    ensure!(!status.to_string().contains("SPLIT BRAIN"), "{status}");
    old.delete("/blue/key", None).await?;
    let status = wait_guard(pair, "writable", 0).await?;
    let warnings = status["promotion"]["warnings"].to_string();
    ensure!(warnings.contains("was deleted") && warnings.contains("stop the clients"), "{status}");
    pair.try_move("promote", &[STOPPED]).await?.assert_error(1, "keys-still-written")
}

async fn move_beside_a_writer(version: Version, source: Source) -> Result<()> {
    let builder = Pair::builder(version, Version::V3_6).source(source).key("/blue/key", "first");
    let builder =
        builder.with_primary_endpoints().args(["--include-prefix=/blue/", "--lock-ttl=30s"]);
    let mut pair = builder.start().await?;
    let writing = write_other_keys(pair.primary.client().await?);
    tokio::select! {
        moved = Box::pin(move_blue(&mut pair)) => moved,
        Err(error) = writing => Err(error),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watched_prefix_moves_only_while_its_keys_are_unchanged() -> Result<()> {
    move_beside_a_writer(Version::V3_7, Source::Watch).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_prefix_of_a_learner_moves_only_while_its_keys_are_unchanged() -> Result<()> {
    move_beside_a_writer(Version::V3_5, Source::Raft).await
}
