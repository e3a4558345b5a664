//! Tests that a failover of a watch stream does not recover data from members or data directories
//! that are older than the standby, or restored from a backup.

use anyhow::{Result, ensure};
use serde_json::Value;

use super::{SOON, clusters, compact, endpoints, run_subcommand, watching};
use crate::harness::{Version, eventually, put_last, report, wait_in_sync, wait_phase};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Restore {
    Plain,
    /// The primary is compacted after the restore, so no key or retained revision contradicts the
    /// standby.
    Compacted,
    /// Like `Compacted`, and the stream has already halted because of the restore.
    Noticed,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_primary_deletes_no_key_in_a_promotion() -> Result<()> {
    for restore in [Restore::Plain, Restore::Compacted, Restore::Noticed] {
        let (mut primary, standby) = clusters(Version::V3_6).await?;
        let mut syncer = watching(&primary, &standby, &[]).await?;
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
        ensure!(text.contains("nothing is recovered"), "{restore:?}: {text}");
        primary.stop(0).await?;
        let disk = format!("--data-dir={}", primary.data_dir(0)?.display());
        let (is_done, text) = run_subcommand("promote", &standby, &["--yes", &disk]).await?;
        ensure!(
            !is_done && text.contains("restored from a backup"),
            "{restore:?}: {text}"
        );
        let kept = standby.client().await?.get("only here", None).await?;
        ensure!(kept.count() == 1, "{restore:?}: {text}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lagging_member_removes_no_user_or_lease_in_a_promotion() -> Result<()> {
    let (mut primary, standby) = clusters(Version::V3_6).await?;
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
    eventually("the standby has the new user", SOON, has_users).await?;
    let has_lease = |status: &Value| status["primary_state"]["leases"] == 1;
    syncer.wait_status("the lease", SOON, has_lease).await?;
    wait_in_sync(&mut syncer, &primary).await?;
    syncer.terminate()?;
    syncer.wait_exit(SOON).await?;
    primary.kill(0)?;
    let disk = format!("--data-dir={}", old.display());
    let (is_done, text) = run_subcommand("promote", &standby, &["--yes", &disk]).await?;
    ensure!(!is_done && text.contains("older users"), "{text}");
    primary.restore_files(0, &old)?;
    primary.restart(0).await?;
    let urls = endpoints(&primary);
    let done = report("promote", &standby, &["--yes", "--force", &urls]).await?;
    ensure!(done.to_string().contains("recovered users"), "{done}");
    has_users().await?;
    assert_eq!(
        copy.lease_time_to_live(lease, None).await?.granted_ttl(),
        600
    );
    Ok(())
}
