//! Tests the watch source with different permissions on the primary: reading one prefix, reading
//! all keys, and role root.

use anyhow::{Result, ensure};
use etcd_client::{Permission, UserAddOptions};

use super::{SOON, compact, comparisons, endpoints, run_subcommand, run_workload, watching};
use crate::harness::{
    Cluster, Login, SYNCER, Version, assert_aligned, eventually, key_differences, on, read_keys,
    seed, wait_in_sync, wait_same_keys_and_values,
};

/// Starts clusters in which etcd-syncer's user on the primary has only `permission`.
async fn limited(version: Version, permission: Permission) -> Result<(Cluster, Cluster)> {
    let primary = Cluster::builder(version).secured(Login::Certificates);
    let (primary, standby) =
        tokio::try_join!(primary.start(), Cluster::builder(Version::V3_7).start())?;
    let mut root = primary.client().await?;
    root.role_add("reader").await?;
    root.role_grant_permission("reader", permission).await?;
    root.user_grant_role(SYNCER, "reader").await?;
    root.user_revoke_role(SYNCER, "root").await?;
    run_workload(&primary, 1).await?;
    Ok((primary, standby))
}

async fn says(
    verb: &str,
    (primary, standby): (&Cluster, &Cluster),
    more: &[&str],
    words: &str,
) -> Result<bool> {
    let mut args = primary.security().expect("it is secured").primary_args()?;
    args.push(endpoints(primary));
    let args: Vec<&str> = args
        .iter()
        .map(String::as_str)
        .chain(more.iter().copied())
        .collect();
    let (is_done, text) = run_subcommand(verb, standby, &args).await?;
    ensure!(text.contains(words), "{verb}: {text}");
    Ok(is_done)
}

fn all_keys() -> Permission {
    Permission::read("\0").with_range_end("\0")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reader_of_all_keys_seeds_and_compares_by_pages() -> Result<()> {
    on(&[Version::V3_6], async |version| {
        let (primary, mut standby) = limited(version, all_keys()).await?;
        tokio::try_join!(
            seed(&primary, &mut standby, &["--source", "watch"]),
            run_workload(&primary, 2)
        )?;
        let both = (&primary, &standby);
        ensure!(
            says(
                "attach",
                both,
                &["--source", "watch"],
                "grant role root to --primary-user"
            )
            .await?
        );
        let mut syncer = watching(&primary, &standby, &[]).await?;
        assert_aligned(&primary, &standby).await?;
        assert_eq!(syncer.metric("etcd_syncer_source_warnings").await?, 1.0);
        ensure!(
            !says(
                "switch",
                both,
                &["--yes"],
                "must have role root to freeze the primary"
            )
            .await?
        );

        let mut root = primary.client().await?;
        root.user_add("app", "", Some(UserAddOptions::new().with_no_pwd()))
            .await?;
        root.user_grant_role(SYNCER, "root").await?;
        let has_user = async || Ok(standby.client().await?.user_get("app").await?);
        eventually("the standby has the user", SOON, has_user).await?;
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
        wait_same_keys_and_values(&primary, &standby, SOON).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn switch_and_promote_report_users_that_a_reader_cannot_replicate() -> Result<()> {
    let (primary, standby) = limited(Version::V3_6, all_keys()).await?;
    let _syncer = watching(&primary, &standby, &[]).await?;
    standby.client().await?.user_add("app", "-", None).await?;
    let security = primary.security().expect("it is secured");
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
    ensure!(text.contains("OPENS WITHOUT AUTH"), "{text}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reader_of_one_prefix_follows_that_prefix() -> Result<()> {
    on(&[Version::V3_4, Version::V3_7], async |version| {
        let (primary, standby) = limited(version, Permission::read("work/").with_prefix()).await?;
        let (both, prefix) = ((&primary, &standby), "--include-prefix=work/");
        ensure!(
            !says(
                "attach",
                both,
                &["--source=watch"],
                "one stream per readable prefix"
            )
            .await?
        );
        ensure!(
            says(
                "attach",
                both,
                &["--source=watch", prefix],
                "grant --primary-user permission to read all keys"
            )
            .await?
        );
        compact(&primary).await?;
        let mut syncer = watching(&primary, &standby, &[prefix]).await?;
        run_workload(&primary, 2).await?;
        assert_eq!(comparisons(&mut syncer, &primary).await?, 1);
        says("check", both, &[], "needs role root").await?;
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
