//! Tests `check`, `switch`, `drill` and `promote` for a stream with the watch source.

use anyhow::{Result, ensure};
use etcd_client::{AlarmAction, AlarmOptions, AlarmType, Client, ConnectOptions};
use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_harness::{
    Cluster, PATIENCE, Site, SitesFile, Source, Version, assert_aligned, clusters, on, read_keys,
    read_leases, report, seed, wait_same_keys_and_values,
};
use etcd_syncer_model::pipeline::freeze;

use super::{endpoints, run_subcommand, run_workload, watching};

/// The instance polls only once an hour, so the commands must trigger the replication of the late
/// lease and password.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn switchover_replicates_leases_and_users_not_yet_polled() -> Result<()> {
    on(&[Version::V3_6], async |version| {
        let (primary, mut standby) = clusters(version, Version::V3_7).await?;
        seed(&primary, &mut standby, &["--source=watch"]).await?;
        let urls = endpoints(&primary);
        let (succeeded, text) = run_subcommand("switch", &standby, &["--yes", &urls]).await?;
        ensure!(!succeeded && text.contains("instance is watching"), "{text}");
        let mut syncer = watching(&primary, &standby, &["--watch-poll-every=1h"]).await?;
        run_workload(&primary, 1).await?;
        assert_aligned(&primary, &standby).await?;
        let mut client = primary.client().await?;
        client.user_add("root", "first", None).await?;
        client.user_grant_role("root", "root").await?;
        report("check", &standby, &[&urls]).await?;
        client.user_change_password("root", "second").await?;
        client.lease_grant(777, None).await?;
        let leases = read_leases(&client).await?;
        let done = report("switch", &standby, &["--yes", &urls]).await?;
        ensure!(done["clients"] == "same", "{done}");
        syncer.kill()?;
        let mut new = standby.client().await?;
        let moved = read_leases(&new).await?;
        ensure!(leases.iter().all(|(id, lease)| moved.get(id) == Some(lease)), "{moved:?}");

        let back = SitesFile::write(&primary, &standby, Source::Watch, "")?.started()?;
        back.rejoin(Site::Paris, &["--yes"]).await?;
        // The checkpoint from the rejoin still has the form of a learner's.
        back.invocation().run("switch --dry-run --to paris").await?;
        run_workload(&standby, 2).await?;
        wait_same_keys_and_values(&standby, &primary, PATIENCE).await?;
        drop(back);
        new.auth_enable().await?;
        let login = ConnectOptions::new().with_user("root", "second");
        Box::pin(Client::connect(standby.client_endpoints(), Some(login))).await?;
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn promotion_recovers_writes_from_a_survivor_or_its_data_directory() -> Result<()> {
    let start = |members| Cluster::builder(Version::V3_4).members(members).start();
    let (mut primary, first, second) = tokio::try_join!(start(2), start(1), start(1))?;
    run_workload(&primary, 1).await?;
    drop(tokio::try_join!(watching(&primary, &first, &[]), watching(&primary, &second, &[]))?);
    let etcd_dir = format!("--etcd-dir={}", first.binaries()?.etcd.with_file_name("").display());
    report("drill", &first, &[&etcd_dir]).await?;
    run_workload(&primary, 2).await?;
    let (revision, keys) = read_keys(&primary.client_of(0).await?).await?;
    let data_dir = format!("--data-dir={}", primary.data_dir(0)?.display());
    for (standby, lost, source) in [(&first, 1, endpoints(&primary)), (&second, 0, data_dir)] {
        primary.kill(lost)?;
        let done = report("promote", standby, &["--yes", &source]).await?;
        ensure!(done["revision"] == revision && done["brought_over"].as_u64() > Some(0), "{done}");
        let (_, copies) = read_keys(&standby.client().await?).await?;
        for (key, stored) in &keys {
            assert_eq!((&copies[key].value, copies[key].lease), (&stored.value, stored.lease));
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_and_a_freeze_are_seen_without_a_revision() -> Result<()> {
    let (primary, mut standby) = clusters(Version::V3_6, Version::V3_7).await?;
    seed(&primary, &mut standby, &["--source=watch"]).await?;
    let mut client = primary.client().await?;
    let mut copy = standby.client().await?;
    client.role_add("early").await?;
    let mut syncer = watching(&primary, &standby, &["--watch-poll-every=1h"]).await?;
    copy.role_get("early").await?;
    for (action, is_frozen) in [(AlarmAction::Activate, true), (AlarmAction::Deactivate, false)] {
        let mut options = AlarmOptions::new();
        options.with_member(freeze::member(ClusterId(1), "test", 1).0);
        client.alarm(action, AlarmType::Corrupt, Some(options)).await?;
        syncer
            .wait_status("the freeze", PATIENCE, |status| {
                status["is_frozen"] == is_frozen && status["not_in_sync"].is_string() == is_frozen
            })
            .await?;
    }
    client.role_add("late").await?;
    report("promote", &standby, &["--yes", "--force", &endpoints(&primary)]).await?;
    copy.role_get("late").await?;
    Ok(())
}
