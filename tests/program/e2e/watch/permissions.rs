//! Tests the watch source with different permissions on the primary: reading one prefix, reading
//! all keys, and role root.

use anyhow::{Context, Result, ensure};
use etcd_client::{Permission, UserAddOptions};
use etcd_syncer_harness::{
    Cluster, Login, PATIENCE, SYNCER, Version, as_strs, assert_aligned, clusters, eventually,
    key_differences, on, primary_args, read_keys, seed, wait_in_sync, wait_same_keys_and_values,
};

use super::{
    attach_check, compact, comparisons, endpoints, run_subcommand, run_workload, watching,
};

const UNFENCED: &str = "--fence-primary=false";

/// Starts clusters in which etcd-syncer's user on the primary has only `permission`.
async fn limited(version: Version, permission: Permission) -> Result<(Cluster, Cluster)> {
    let primary = Cluster::builder(version).secured(Login::Certificates);
    let standby = Cluster::builder(Version::V3_7).secured(Login::Both);
    let (primary, standby) = clusters(primary, standby).await?;
    let mut root = primary.client().await?;
    root.role_add("reader").await?;
    root.role_grant_permission("reader", permission).await?;
    root.user_grant_role(SYNCER, "reader").await?;
    root.user_revoke_role(SYNCER, "root").await?;
    run_workload(&primary, 1).await?;
    Ok((primary, standby))
}

fn all_keys() -> Permission {
    Permission::read("\0").with_range_end("\0")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reader_of_all_keys_seeds_and_compares_by_pages() -> Result<()> {
    on(&[Version::V3_6], async |version| {
        let (primary, mut standby) = limited(version, all_keys()).await?;
        tokio::try_join!(
            seed(&primary, &mut standby, &["--source=watch", UNFENCED]),
            run_workload(&primary, 2)
        )?;
        let login = primary_args(&primary)?;
        let args_with = |more: &'static str| [as_strs(&login), vec![more]].concat();
        let args = [args_with("--source=watch"), vec![UNFENCED]].concat();
        let (is_ready, check) = attach_check(&standby, &args, ("users", "warning")).await?;
        ensure!(is_ready && check.contains("--primary-user"), "{check}");
        let mut syncer = watching(&primary, &standby, &[UNFENCED]).await?;
        assert_aligned(&primary, &standby).await?;
        assert_eq!(syncer.metric("etcd_syncer_source_warnings").await?, 1.0);
        let (succeeded, text) = run_subcommand("switch", &standby, &args_with("--yes")).await?;
        ensure!(!succeeded && text.contains("must have role root to freeze the primary"), "{text}");

        let mut root = primary.client().await?;
        root.user_add("app", "", Some(UserAddOptions::new().with_no_pwd())).await?;
        root.user_grant_role(SYNCER, "root").await?;
        let has_user = async || Ok(standby.client().await?.user_get("app").await?);
        eventually("the standby has the user", PATIENCE, has_user).await?;
        run_workload(&primary, 3).await?;
        wait_in_sync(&mut syncer, &primary).await?;

        syncer.kill()?;
        root.user_revoke_role(SYNCER, "root").await?;
        run_workload(&primary, 4).await?;
        compact(&primary).await?;
        syncer.respawn()?;
        run_workload(&primary, 5).await?;
        assert_eq!(comparisons(&mut syncer, &primary).await?, 1);
        has_user().await?;
        wait_same_keys_and_values(&primary, &standby, PATIENCE).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn attach_refuses_a_login_that_could_not_freeze_the_primary() -> Result<()> {
    let (primary, standby) = limited(Version::V3_6, all_keys()).await?;
    let login = primary_args(&primary)?;
    let args = [&as_strs(&login)[..], &["--source=watch"]].concat();
    let (is_ready, check) = attach_check(&standby, &args, ("failover", "error")).await?;
    ensure!(!is_ready && check.contains("role root"), "{check}");
    for option in [UNFENCED, "--include-prefix=work/"] {
        let args = [&args[..], &[option]].concat();
        let (is_ready, text) = run_subcommand("attach", &standby, &args).await?;
        ensure!(is_ready, "{text}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn switch_and_promote_report_users_that_a_reader_cannot_replicate() -> Result<()> {
    let (primary, standby) = limited(Version::V3_6, all_keys()).await?;
    let _syncer = watching(&primary, &standby, &[UNFENCED]).await?;
    standby.client().await?.user_add("app", "-", None).await?;
    let security = primary.security().context("the primary is not secured")?;
    let root = security.issue("root")?;
    let args = [
        "--dry-run",
        &endpoints(&primary),
        &format!("--primary-cacert={}", security.ca_file()),
        &format!("--primary-cert={}", root.cert.display()),
        &format!("--primary-key={}", root.key.display()),
    ];
    let (_, text) = run_subcommand("switch", &standby, &args).await?;
    ensure!(text.contains("THIS REMOVES \"app\""), "{text}");
    let (_, text) = run_subcommand("promote", &standby, &["--dry-run", "--force"]).await?;
    ensure!(text.contains("replicates no users"), "{text}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reader_of_one_prefix_follows_that_prefix() -> Result<()> {
    on(&[Version::V3_4, Version::V3_7], async |version| {
        let (primary, standby) = limited(version, Permission::read("work/").with_prefix()).await?;
        let login = primary_args(&primary)?;
        let prefix = "--include-prefix=work/";
        let mut args = as_strs(&login);
        args.push("--source=watch");
        let (is_ready, check) = attach_check(&standby, &args, ("primary", "error")).await?;
        ensure!(!is_ready && check.contains("--include-prefix"), "{check}");
        args.push(prefix);
        let (is_ready, check) = attach_check(&standby, &args, ("keys", "warning")).await?;
        ensure!(is_ready && check.contains("--primary-user"), "{check}");
        compact(&primary).await?;
        let mut syncer = watching(&primary, &standby, &[prefix]).await?;
        run_workload(&primary, 2).await?;
        // A last write outside the prefix would defer the checkpoint for 30 s.
        primary.client().await?.put("work/last", "", None).await?;
        assert_eq!(comparisons(&mut syncer, &primary).await?, 1);
        let (_, text) = run_subcommand("check", &standby, &as_strs(&login)).await?;
        ensure!(text.contains("user grant-role"), "{text}");
        let mut root = primary.client().await?;
        let differences = key_differences(
            &read_keys(&root).await?.1,
            &read_keys(&standby.client().await?).await?.1,
        );
        ensure!(
            differences.len() == 1 && differences[0].starts_with("\"last\""),
            "{differences:?}"
        );

        // Keys that become readable later must not be mistaken for a different history.
        root.role_grant_permission("reader", all_keys()).await?;
        syncer.respawn()?;
        wait_in_sync(&mut syncer, &primary).await.map(drop)
    })
    .await
}
