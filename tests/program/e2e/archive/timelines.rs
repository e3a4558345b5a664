//! Links the timelines of real clusters: after a loss of all data, a restore and a promotion.

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::Site::{Berlin, Paris};
use etcd_syncer_harness::program::assert_contains_all;
use etcd_syncer_harness::{
    Archive, Cluster, NamedSites, PATIENCE, STREAM, Source, Terminal, Version, Workload, clusters,
    eventually, flush_archive, read_keys, report, wait_in_sync,
};
use serde_json::Value;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_emptied_primary_is_not_the_latest_state_and_its_restore_is_linked() -> Result<()> {
    let mut primary = Cluster::builder(Version::V3_4).start().await?;
    let archive = Archive::in_directory()?;
    let mut syncer = archive.attach(&primary, None, &[]).await?;
    Workload::new(1).operations(60).run(&primary).await?;
    flush_archive(&mut syncer, &primary).await?;
    let (seen, lost) = read_keys(&primary.client().await?).await?;
    primary.rebuild().await?;
    let suggests_restore =
        |status: &Value| status.to_string().contains("restore it from the archive");
    syncer.wait_status("a restore is suggested", PATIENCE, suggests_restore).await?;
    syncer.kill()?;
    let endpoints = format!("--primary-endpoints={}", primary.endpoints());
    let own_url = format!("--advertise-peer-url={}", syncer.peer_url());
    let checks = archive.text(&["attach", "--dry-run", "--json", &endpoints, &own_url]).await?;
    assert_contains_all(&checks, &["may not continue"])?;

    syncer = archive.attach(&primary, None, &[]).await?;
    ensure!(syncer.metric("etcd_syncer_archive_other_history").await? == 1.0);
    let status = archive.run(&["status", "--listen-status", &syncer.status_address()]).await?;
    status.assert_code(1)?;
    assert_contains_all(&status.stdout, &["Archiving", "does not continue"])?;
    syncer.kill()?;
    archive.run(&["restore", "none.db"]).await?.assert_error(1, "timeline-ambiguous")?;

    let listing = archive.json(&["archive"]).await?;
    let original = listing["latest"][0].as_str().context("no timeline")?;
    let file = archive.path("restored.db").display().to_string();
    let restored = archive.json(&["restore", &file, "--timeline", original]).await?;
    let command = restored["restore"][0].as_str().context("no command")?;
    let terminal = Terminal::new(primary.binaries()?)?;
    terminal.run(&format!("{command}\nmv *.etcd new"), "").await?;
    primary.kill(0)?;
    primary.restore_files(0, &terminal.directory().join("new"))?;
    primary.restart(0).await?;
    let (revision, keys) = read_keys(&primary.client().await?).await?;
    ensure!(revision > seen && keys == lost, "{revision}");
    archive.attach(&primary, None, &[]).await?;
    let listing = archive.json(&["archive"]).await?;
    ensure!(listing["ranges"][2]["predecessor"] == original, "{listing}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_promoted_standby_stays_the_latest_state_when_the_old_primary_returns() -> Result<()> {
    let (mut old, new) = clusters(Version::V3_6, Version::V3_6).await?;
    let archive = Archive::in_directory()?;
    let mut syncer = archive.attach(&old, Some(&new), &[]).await?;
    old.client().await?.put("key", "value", None).await?;
    flush_archive(&mut syncer, &old).await?;
    let learner = syncer.status().await?["member_id"].clone();
    syncer.kill()?;
    old.kill(0)?;
    report("promote", &new, &["--yes"]).await?;
    archive.attach(&new, None, &[]).await?;

    old.restart(0).await?;
    old.etcdctl(&["member", "remove", learner.as_str().context("no learner")?]).await?;
    let returned = archive.attach(&old, None, &[]).await?;
    ensure!(returned.status().await?["archive"]["warning"].is_string());
    let restored = archive.json(&["restore", "restored.db"]).await?;
    assert_contains_all(
        &restored["timeline"].to_string(),
        &[&format!("{:x}", new.cluster_id().await?)],
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_promotion_replaces_an_unjoined_timeline_and_an_emptied_primary() -> Result<()> {
    let (mut old, new) = clusters(Version::V3_6, Version::V3_6).await?;
    let archive = Archive::in_directory()?;
    old.client().await?.put("key", "value", None).await?;
    archive.watch(&old, None).await?.kill()?;
    let mut syncer = archive.attach(&old, Some(&new), &[]).await?;
    wait_in_sync(&mut syncer, &old).await?;
    syncer.kill()?;
    // As if the log had ended before it was joined with the watch, whose base has no learner.
    let notes = std::fs::read_dir(archive.path(&format!("store/{STREAM}/v2")))?;
    let mut joins = notes.flatten().map(|timeline| timeline.path().join("joins"));
    std::fs::remove_dir_all(joins.find(|path| path.exists()).context("no join")?)?;

    old.rebuild().await?;
    old.wait_ready().await?;
    old.client().await?.put("after the loss", "", None).await?;
    archive.watch(&old, None).await?.kill()?;
    old.kill(0)?;
    let before = archive.json(&["archive"]).await?;
    ensure!(before["latest"].as_array().map(Vec::len) == Some(2), "{before}");

    report("promote", &new, &["--yes"]).await?;
    let _syncer = archive.watch(&new, None).await?;
    archive.wait_for(&new).await?;

    let history = archive.run(&["history"]).await?;
    let notes = history.stderr;
    let (_, rest) = notes.split_once("pass --timeline=").context(notes.clone())?;
    let omitted = rest.split_whitespace().next().context("no timeline")?;
    let restore = ["restore", "omitted.db", "--timeline", omitted];
    ensure!(archive.json(&restore).await?["keys"] == 1);
    let own_history = archive.run(&["history", "--timeline", omitted]).await?;
    own_history.assert_success()?;
    ensure!(!own_history.stderr.contains("is omitted"));
    Ok(())
}

async fn archived_sites(archive: &Archive) -> Result<NamedSites> {
    let both = clusters(Version::V3_6, Version::V3_6).await?;
    let mut sites =
        NamedSites::configure(both, Source::Raft, &format!("archive: {}", archive.url))?;
    sites.protect_paris().await?;
    archive.wait_for(&sites[Paris]).await?;
    Ok(sites)
}

/// After a move, the new timeline leads back to the archive's first state.
async fn assert_restores_former_primary(archive: &Archive) -> Result<()> {
    let listing = archive.json(&["archive"]).await?;
    let latest = listing["latest"][0].as_str().context("no timeline")?;
    let start = listing["ranges"][0]["from"].as_str().context("no range")?;
    let restore = ["restore", "former.db", "--timeline", latest, "--until-time", start];
    let output = archive.run(&restore).await?;
    output.assert_success()?;
    assert_contains_all(&output.stderr, &["former primary", "--initial-cluster"])
}

/// Archives `cluster` until the archive has a link with this relation.
async fn assert_linked_as(archive: &Archive, cluster: &Cluster, relation: &str) -> Result<()> {
    let _syncer = archive.watch(cluster, None).await?;
    eventually("the timeline is linked", PATIENCE, async || {
        let mut links = Vec::new();
        for timeline in std::fs::read_dir(archive.path(&format!("store/{STREAM}/v2")))? {
            let directory = timeline?.path().join("link");
            if directory.exists() {
                for link in std::fs::read_dir(directory)? {
                    links.push(link?.file_name().to_string_lossy().into_owned());
                }
            }
        }
        ensure!(links.iter().any(|link| link.starts_with(relation)), "{links:?}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_to_a_time_before_a_failback_is_not_linked_as_a_promotion() -> Result<()> {
    let archive = Archive::in_directory()?;
    let mut sites = Box::pin(archived_sites(&archive)).await?;
    sites.report("switch --to berlin").await?;
    archive.wait_for(&sites[Berlin]).await?;
    archive.json(&["restore", "copy.db"]).await?;
    assert_restores_former_primary(&archive).await?;
    sites.report("rejoin paris").await?;
    sites.wait_protected(Berlin).await?;
    sites.report("switch --to paris").await?;
    archive.wait_for(&sites[Paris]).await?;
    sites.kill_instance(0);
    sites[Berlin].kill_all()?;
    sites[Berlin].restore(&archive.path("copy.db")).await?;
    assert_linked_as(&archive, &sites[Berlin], "restored").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_move_is_linked_although_the_new_learners_log_has_no_base() -> Result<()> {
    let archive = Archive::in_directory()?;
    let mut sites = Box::pin(archived_sites(&archive)).await?;
    sites.kill_instance(0);
    // This archive receives nothing from the new learner.
    let outdated = Archive::in_directory()?;
    std::fs::rename(archive.path("store"), outdated.path("store"))?;
    sites.run("detach --yes").await?;
    sites.run("attach --yes --to berlin").await?;
    sites.restart_instance(0)?;
    sites.wait_protected(Paris).await?;
    sites.report("switch --to berlin").await?;
    assert_linked_as(&outdated, &sites[Berlin], "promoted").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_primary_that_is_archived_before_it_is_chosen_starts_a_history() -> Result<()> {
    let archive = Archive::in_directory()?;
    let mut sites = Box::pin(archived_sites(&archive)).await?;
    sites.wait_replicating(Paris).await?;
    archive.wait_for(&sites[Paris]).await?;
    sites[Paris].kill(0)?;
    sites.report("promote --to berlin").await?;
    archive.wait_for(&sites[Berlin]).await?;
    sites.kill_instance(0);
    sites[Berlin].kill(0)?;
    sites[Paris].restart(0).await?;
    let _syncer = archive.watch(&sites[Paris], None).await?;
    let restore = ["restore", "latest.db", "--force"];
    eventually("paris is a replaced branch", PATIENCE, async || {
        let warnings = archive.run(&restore).await?.stderr;
        assert_contains_all(&warnings, &["a replaced primary"])
    })
    .await?;

    sites.report("promote --to paris --as-is").await?;
    eventually("berlin no longer wins", PATIENCE, async || {
        archive.run(&restore).await?.assert_error(1, "timeline-ambiguous")
    })
    .await
}
