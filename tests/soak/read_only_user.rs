//! Tests a read-only user on a primary that restricts `Status` to the root role, as etcd 3.6.0 to
//! 3.6.11 do.

use anyhow::{Result, ensure};
use etcd_client::Permission;
use etcd_syncer_harness::{
    Cluster, PASSWORD, PATIENCE, Syncer, Version, as_strs, attach_within, command,
};
use serde_json::Value;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn read_only_user_verifies_sync_and_detects_a_running_primary() -> Result<()> {
    let cluster = || Cluster::builder(Version::V3_6);
    let primary = cluster().patch(11).start().await?;
    let standby = cluster().start().await?;
    let mut client = primary.client().await?;
    for user in ["root", "reader"] {
        client.user_add(user, PASSWORD, None).await?;
        client.role_add(user).await?;
        client.user_grant_role(user, user).await?;
    }
    let everything = Permission::read("").with_all_keys();
    client.role_grant_permission("reader", everything).await?;
    let directory = tempfile::tempdir()?;
    let password = directory.path().join("password");
    std::fs::write(&password, PASSWORD)?;
    let args = [
        format!("--primary-endpoints={}", primary.client_endpoints()[0]),
        format!("--primary-password-file={}", password.display()),
        "--primary-user=reader".to_owned(),
        format!("--standby-password-file={}", password.display()),
    ];
    let builder = Syncer::builder(&primary, &standby)?.args(&args);
    let (mut syncer, _) = attach_within(&primary, builder, PATIENCE).await?;
    client.auth_enable().await?;
    syncer.respawn()?;
    let in_sync = |status: &Value| status["not_in_sync"].is_null();
    syncer.wait_status("in sync", PATIENCE, in_sync).await?;
    syncer.kill()?;
    let args = [&as_strs(&args)[..], &["--dry-run"]].concat();
    let refused = command("promote", &standby, &args).await?;
    let stderr = &refused.stderr;
    // Without the status, the command cannot tell whether the running primary is frozen.
    refused.assert_failure()?;
    ensure!(stderr.contains("[primary-unverifiable]"), "{stderr}");
    Ok(())
}
