//! `status` exits with 0 only while the archive is a backup of the cluster that has the clients.

use anyhow::Result;
use etcd_syncer_harness::Site::Paris;
use etcd_syncer_harness::program::assert_contains_all;
use etcd_syncer_harness::{
    Archive, CommandOutput, NamedSites, PATIENCE, Source, Syncer, Version, clusters, wait_in_sync,
};
use serde_json::Value;

async fn status(archive: &Archive, syncer: &Syncer, wait: &str) -> Result<CommandOutput> {
    archive.run(&["status", wait, "--listen-status", &syncer.status_address()]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_archive_fails_the_status_of_a_standby_in_sync() -> Result<()> {
    let (primary, standby) = clusters(Version::V3_6, Version::V3_6).await?;
    let archive = Archive::in_directory()?;
    let mut syncer = archive.attach(&primary, Some(&standby), &[]).await?;
    status(&archive, &syncer, "--wait").await?.assert_success()?;
    std::fs::rename(archive.path("store"), archive.path("lost"))?;
    std::fs::write(archive.path("store"), "")?;
    primary.client().await?.put("after", "value", None).await?;
    let has_problem = |status: &Value| status["archive"]["problem"].is_string();
    syncer.wait_status("the archive fails", PATIENCE, has_problem).await?;
    wait_in_sync(&mut syncer, &primary).await?;
    status(&archive, &syncer, "--wait=1s").await?.assert_code(1)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_separate_backup_fails_once_the_clients_have_left_its_cluster() -> Result<()> {
    let both = clusters(Version::V3_6, Version::V3_6).await?;
    // One backup has the learner, because etcd allows only one.
    let mut sites = NamedSites::configure(both, Source::Watch, "")?;
    sites.protect_paris().await?;
    let archives = [Archive::in_directory()?, Archive::in_directory()?];
    let mut backups = [
        archives[0].attach(&sites[Paris], None, &[]).await?,
        archives[1].watch(&sites[Paris], None).await?,
    ];
    for (archive, backup) in archives.iter().zip(&backups) {
        status(archive, backup, "--wait").await?.assert_success()?;
    }
    for (command, state, words) in [
        ("switch --to berlin", "frozen", "frozen by a move"),
        ("rejoin paris", "archive_failing", "the standby of cluster"),
    ] {
        sites.report(command).await?;
        let is_noticed = |status: &Value| {
            status["not_in_sync_id"] == "archive-of-former-primary"
                && status["verdict"]["state"] == state
        };
        for (archive, backup) in archives.iter().zip(&mut backups) {
            backup.wait_status(state, PATIENCE, is_noticed).await?;
            let failed = status(archive, backup, "--wait=0s").await?;
            failed.assert_code(1)?;
            assert_contains_all(&failed.stdout, &[words])?;
        }
    }
    Ok(())
}
