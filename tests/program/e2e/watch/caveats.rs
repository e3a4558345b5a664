//! Tests switchover and failover to a standby whose users or keys differ from the primary's.

use anyhow::{Result, ensure};
use etcd_client::Permission;
use etcd_syncer_harness::{
    Cluster, Login, SYNCER, Version, attach, clusters, on, put_last, report, run_until_step,
    wait_in_sync,
};

use super::{endpoints, run_subcommand, run_workload, watching};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn user_without_role_root_opens_the_standby_or_fails_the_dry_run() -> Result<()> {
    on(&[Version::V3_4, Version::V3_7], async |version| {
        let standby = Cluster::builder(version).secured(Login::Passwords);
        let (primary, standby) = clusters(version, standby).await?;
        let mut root = standby.client().await?;
        root.role_add("writer").await?;
        let all_keys = Permission::read_write("\0").with_range_end("\0");
        root.role_grant_permission("writer", all_keys).await?;
        root.user_grant_role(SYNCER, "writer").await?;
        root.user_revoke_role(SYNCER, "root").await?;
        let mut syncer = attach(&primary, &standby, &[]).await?;
        run_workload(&primary, 1).await?;
        wait_in_sync(&mut syncer, &primary).await?;
        let urls = endpoints(&primary);
        // Only the standby has TLS.
        let with = |option| [option, urls.as_str(), "--clients-reconfigured"];
        let (is_ready, text) = run_subcommand("switch", &standby, &with("--dry-run")).await?;
        if !is_ready {
            println!("etcd {version}: {text}");
            // From 3.4.42 on, a member of 3.4 shows even its status only to role root.
            let reason = if version == Version::V3_4 { "needs role root" } else { "compacts" };
            ensure!(!version.is_3_4_before(42)? && text.contains(reason), "{text}");
            root.user_grant_role(SYNCER, "root").await?;
            return report("switch", &standby, &with("--yes")).await.map(drop);
        }
        drop(run_until_step("switch", &standby, &with("--yes"), "standby-fenced").await?);
        let (succeeded, text) = run_subcommand("switch", &standby, &["--abort", &urls]).await?;
        ensure!(succeeded, "{text}");
        put_last(&primary.client().await?).await?;
        let done = report("promote", &standby, &["--yes", "--force"]).await?;
        ensure!(done["user"].is_null(), "{done}");
        let (succeeded, text) = run_subcommand("remove", &standby, &["--yes", "--force"]).await?;
        ensure!(succeeded, "{text}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn promotion_of_a_shared_stream_reports_lost_keys_and_users() -> Result<()> {
    let secured = |version| Cluster::builder(version).secured(Login::Passwords);
    let (mut primary, standby) = clusters(secured(Version::V3_6), secured(Version::V3_7)).await?;
    primary.client().await?.put("both", "primary", None).await?;
    let mut client = standby.client().await?;
    client.put("both", "standby", None).await?;
    let _syncer = watching(&primary, &standby, &["--shared"]).await?;
    primary.kill(0)?;
    let (_, text) = run_subcommand("promote", &standby, &["--dry-run"]).await?;
    ensure!(
        text.contains("ARE LOST for 1 key (both)") && text.contains("does not replicate users"),
        "{text}"
    );
    client.delete("both", None).await?;
    let done = report("promote", &standby, &["--yes"]).await?;
    ensure!(done["is_open_to_anybody"] == false, "{done}");
    assert_eq!(client.get("both", None).await?.kvs()[0].value(), b"primary");
    Ok(())
}
