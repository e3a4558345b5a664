//! Tests that a failover of a watch stream does not recover data from members or data directories
//! that are older than the standby, or restored from a backup.

use anyhow::{Result, ensure};
use etcd_syncer_harness::{
    PATIENCE, Pair, Version, clusters, eventually, put_last, report, step_ids, wait_in_sync,
    wait_phase,
};
use serde_json::Value;

use super::{compact, endpoints, run_subcommand, watching, watching_pair};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Restore {
    Plain,
    /// The primary is compacted after the restore, so no key or retained revision contradicts the
    /// standby.
    Compacted,
    /// Like `Compacted`, and the stream has already halted because of the restore.
    Noticed,
}

async fn promotion_deletes_no_key(restore: Restore) -> Result<()> {
    let Pair { mut syncer, mut primary, standby } = watching_pair(Version::V3_6, &[]).await?;
    let backup = tempfile::NamedTempFile::new()?;
    for _ in 0..20 {
        put_last(&primary.client().await?).await?;
    }
    primary.save(0, backup.path()).await?;
    primary.client().await?.put("only here", "", None).await?;
    wait_in_sync(&mut syncer, &primary).await?;
    syncer.kill()?;
    primary.restore_with(backup.path(), &[]).await?;
    for _ in 0..3 {
        primary.client().await?.put("other", "", None).await?;
    }
    if restore != Restore::Plain {
        compact(&primary).await?;
    }
    if restore == Restore::Noticed {
        syncer.respawn()?;
        wait_phase(&mut syncer, "halted").await?;
    }
    let args = ["--dry-run", "--force", &endpoints(&primary)];
    let (_, text) = run_subcommand("promote", &standby, &args).await?;
    ensure!(text.contains("nothing is recovered"), "{text}");
    primary.stop(0).await?;
    let data_dir = format!("--data-dir={}", primary.data_dir(0)?.display());
    let (succeeded, text) = run_subcommand("promote", &standby, &["--yes", &data_dir]).await?;
    ensure!(!succeeded && text.contains("restored from a backup"), "{text}");
    let kept = standby.client().await?.get("only here", None).await?;
    ensure!(kept.count() == 1, "{text}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_primary_deletes_no_key_in_a_promotion() -> Result<()> {
    Box::pin(promotion_deletes_no_key(Restore::Plain)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_and_compacted_primary_deletes_no_key_in_a_promotion() -> Result<()> {
    Box::pin(promotion_deletes_no_key(Restore::Compacted)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_that_halted_the_stream_deletes_no_key_in_a_promotion() -> Result<()> {
    Box::pin(promotion_deletes_no_key(Restore::Noticed)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lagging_member_removes_no_user_or_lease_in_a_promotion() -> Result<()> {
    let (mut primary, standby) = clusters(Version::V3_6, Version::V3_7).await?;
    let mut client = primary.client().await?;
    client.user_add("fired", "-", None).await?;
    put_last(&client).await?;
    let mut syncer = watching(&primary, &standby, &[]).await?;
    // An older copy of the data directory stands in for a member that was partitioned.
    let directory = tempfile::tempdir()?;
    let old = directory.path().join("old");
    primary.stop(0).await?;
    primary.copy_files(0, &old)?;
    primary.restart(0).await?;
    let mut client = primary.client().await?;
    let lease = client.lease_grant(600, None).await?.id();
    client.user_delete("fired").await?;
    client.user_add("hired", "-", None).await?;
    let mut copy = standby.client().await?;
    let has_users = async || {
        ensure!(copy.auth_client().user_list().await?.users() == ["hired"]);
        Ok(())
    };
    eventually("the standby has the new user", PATIENCE, has_users).await?;
    let has_lease = |status: &Value| status["primary_state"]["leases"] == 1;
    syncer.wait_status("the lease", PATIENCE, has_lease).await?;
    wait_in_sync(&mut syncer, &primary).await?;
    syncer.terminate()?;
    syncer.wait_exit(PATIENCE).await?;
    primary.kill(0)?;
    let data_dir = format!("--data-dir={}", old.display());
    let (succeeded, text) = run_subcommand("promote", &standby, &["--yes", &data_dir]).await?;
    ensure!(!succeeded && text.contains("older users"), "{text}");
    primary.restore_files(0, &old)?;
    primary.restart(0).await?;
    let urls = endpoints(&primary);
    let done = report("promote", &standby, &["--yes", "--force", &urls]).await?;
    ensure!(step_ids(&done).contains(&"recovered-by-watch"), "{done}");
    has_users().await?;
    assert_eq!(copy.lease_time_to_live(lease, None).await?.granted_ttl(), 600);
    Ok(())
}
