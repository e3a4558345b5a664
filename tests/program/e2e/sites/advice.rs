//! Leaves the roles undecided or a move unfinished, and pastes the command that is suggested.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use etcd_client::PutOptions;
use etcd_syncer_harness::Site::{Berlin, Paris};
use etcd_syncer_harness::program::assert_contains_all;
use etcd_syncer_harness::{NamedSites, Source, Version};

use super::{configured, failing_status};

async fn both_sites_are_new(sites: &mut NamedSites) -> Result<()> {
    sites.restart_instance(0)?;
    let status = failing_status(sites, "roles_undecided").await?;
    sites.paste(&status, &["attach", "--to=berlin"]).await?;
    sites.wait_protected(Paris).await
}

async fn the_learner_is_removed(sites: &mut NamedSites) -> Result<()> {
    sites.run("detach --yes").await?;
    sites.restart_instance(0)?;
    let status = sites
        .wait_status("no learner", |status| status["waiting_for_id"] == "learner-not-added")
        .await?;
    let advice = status["waiting_for"].as_str().unwrap_or_default();
    sites.paste(advice, &["attach", "--to=berlin"]).await?;
    sites.wait_protected(Paris).await
}

async fn a_switchover_is_interrupted(sites: &NamedSites) -> Result<()> {
    sites.interrupt("switch --yes --to berlin", "primary-frozen").await?;
    let error = sites.refusal("rejoin --yes paris", "move-unfinished").await?;
    sites.paste(&error, &["switch", "--abort"]).await?;
    sites.wait_protected(Paris).await
}

async fn the_standby_is_emptied(sites: &mut NamedSites) -> Result<()> {
    sites.empty(Berlin).await?;
    sites.wait_role(Berlin, "undecided", "empty").await?;
    let found = sites.report("detach --dry-run").await?;
    ensure!(found["learner"]["is_certain"] == true, "{found}");
    sites.refusal("rejoin --yes paris", "roles-undecided").await?;
    let status = failing_status(sites, "roles_undecided").await?;
    sites.paste(&status, &["attach", "--to=berlin"]).await?;
    sites.wait_protected(Paris).await
}

/// The running instance must not write its own checkpoint over that of the seed.
async fn the_standby_is_seeded_again(sites: &mut NamedSites) -> Result<()> {
    sites.seed(Berlin).await?;
    sites.wait_protected(Paris).await?;
    sites.run("check").await.map(drop)
}

/// The learner has acknowledged a write that the seed lacks.
async fn the_standby_is_restored_from_an_older_seed(sites: &mut NamedSites) -> Result<()> {
    sites.run("seed --to berlin older.db").await?;
    sites.wait_protected(Paris).await?;
    let file = sites.path("older.db");
    sites[Berlin].kill_all()?;
    sites.try_run("check").await?.assert_error(2, "site-unreadable")?;
    sites[Berlin].restore(&file).await?;
    sites.wait_status("halted", |status| status["phase"] == "halted").await?;
    sites.report("rejoin berlin").await?;
    sites.wait_protected(Paris).await?;
    sites.run("check").await.map(drop)
}

async fn a_host_misspells_the_standbys_name(sites: &NamedSites) -> Result<()> {
    let file = std::fs::read_to_string(sites.path("instance-0.yaml"))?;
    std::fs::write(sites.path("typo.yaml"), file.replace("  berlin:", "  Berlin:"))?;
    let refused = sites.try_run("attach --to Berlin --yes --config=typo.yaml").await?;
    refused.assert_failure()?;
    assert_contains_all(&refused.stderr, &["its records call it \"berlin\""])?;
    sites.wait_protected(Paris).await
}

async fn a_host_has_another_stream_name(sites: &NamedSites) -> Result<()> {
    let choice = "promote --as-is --yes --to paris --stream other";
    let error = sites.refusal(choice, "roles-undecided").await?;
    assert_contains_all(&error, &["stream is called"])?;
    sites.wait_protected(Paris).await
}

/// The restored cluster has its old ID, but lacks a write that the standby has.
async fn the_primary_is_restored(sites: &mut NamedSites) -> Result<()> {
    let backup = sites.path("paris.db");
    sites[Paris].save(0, &backup).await?;
    sites.put(Paris, "after-the-backup").await?;
    sites.wait_protected(Paris).await?;
    sites[Paris].kill(0)?;
    sites[Paris].restore(&backup).await?;
    let status = failing_status(sites, "roles_undecided").await?;
    assert_contains_all(&status, &["--as-is --to=paris", "--force --to=berlin"])?;
    ensure!(sites.has(Berlin, "after-the-backup").await?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn suggested_commands_give_the_primary_a_standby() -> Result<()> {
    let mut sites = configured(Version::V3_6, Source::Raft).await?;
    both_sites_are_new(&mut sites).await?;
    the_learner_is_removed(&mut sites).await?;
    a_switchover_is_interrupted(&sites).await?;
    the_standby_is_emptied(&mut sites).await?;
    the_standby_is_seeded_again(&mut sites).await?;
    the_standby_is_restored_from_an_older_seed(&mut sites).await?;
    a_host_misspells_the_standbys_name(&sites).await?;
    a_host_has_another_stream_name(&sites).await?;
    the_primary_is_restored(&mut sites).await?;
    sites.assert_hooks(&[])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_resync_needs_no_further_command_and_keeps_every_instance() -> Result<()> {
    let mut sites = configured(Version::V3_6, Source::Raft).await?;
    sites.configure_instance(Source::Raft, "")?;
    sites.protect_paris().await?;
    let saved = tempfile::tempdir()?;
    sites.run(&format!("resync --yes --dir={}", saved.path().display())).await?;
    let is_installed = |status: &serde_json::Value| status["snapshot"]["stage"] == "done";
    sites.wait_status("the resync", is_installed).await?;
    sites.wait_protected(Paris).await?;
    sites.run("check").await?;
    ensure!(sites.learners(Paris).await? == [2]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_passive_instance_causes_no_needless_advice() -> Result<()> {
    const DEAD: &str = "127.0.0.1:1";
    let mut sites = configured(Version::V3_6, Source::Raft).await?;
    sites.configure_instance(Source::Raft, "")?;
    sites.protect_paris().await?;
    let printed = sites.run("rejoin berlin --yes").await?;
    ensure!(!printed.contains("etcd-syncer attach"), "{printed}");

    sites.kill_instance(1);
    sites.wait_protected(Paris).await?;
    // The file's first site is the standby.
    let file = sites.path("instance-1.yaml");
    let endpoints = format!("endpoints: http://{DEAD},");
    let text = std::fs::read_to_string(&file)?.replacen("endpoints: ", &endpoints, 1);
    std::fs::write(&file, text)?;
    sites.restart_instance(1)?;
    sites.wait_status("passive", |status| status["phase"] == "waiting").await?;
    // An instance that started over at the dead member would warn five times a second.
    tokio::time::sleep(Duration::from_secs(2)).await;
    let log = std::fs::read_to_string(sites.path("instance-1.log"))?;
    let warnings = log.matches(&format!("cannot connect to {DEAD}:")).count();
    ensure!(warnings < 5, "{log}");
    Ok(())
}

async fn the_primary_is_emptied(sites: &mut NamedSites) -> Result<()> {
    sites.empty(Paris).await?;
    sites.wait_role(Paris, "undecided", "empty").await?;
    // Its clients write beyond the standby's revision and index.
    for _ in 0..50 {
        sites.put(Paris, "after the loss").await?;
    }
    sites.wait_role(Paris, "undecided", "accepts_writes").await?;
    let status = failing_status(sites, "roles_undecided").await?;
    sites.refusal("promote --yes --to berlin", "history-diverged").await?;
    sites.paste(&status, &["promote", "--force"]).await?;
    // This backup says that its cluster has replaced the other site.
    sites[Berlin].save(0, &sites.path("berlin.db")).await?;
    let status = failing_status(sites, "promoted").await?;
    sites.paste(&status, &["rejoin", "paris"]).await?;
    sites.wait_protected(Berlin).await?;
    ensure!(sites.has(Paris, "first").await?);
    Ok(())
}

async fn the_standby_is_restored_from_the_primarys_backup(sites: &mut NamedSites) -> Result<()> {
    let backup = sites.path("berlin.db");
    sites[Paris].kill(0)?;
    sites[Paris].restore(&backup).await?;
    sites.wait_role(Paris, "undecided", "accepts_writes").await?;
    for words in ["promote --yes --to paris", "rejoin --yes berlin", "rejoin --yes paris"] {
        sites.refusal(words, "roles-undecided").await?;
    }
    sites.put(Berlin, "newer").await?;

    let status = failing_status(sites, "roles_undecided").await?;
    sites.paste(&status, &["--as-is", "--to=berlin"]).await?;
    sites.wait_role(Paris, "replaced", "frozen").await?;
    sites.report("rejoin paris").await?;
    sites.wait_protected(Berlin).await?;
    ensure!(sites.has(Paris, "newer").await?);
    Ok(())
}

/// Berlin's own backup says that it has replaced Paris, which has rejoined and been chosen since.
async fn an_outdated_claim_is_restored(sites: &mut NamedSites) -> Result<()> {
    sites.hang_up("switch --yes --to paris --accept-inexact-keys", "primary-frozen").await?;
    let backup = sites.path("berlin.db");
    sites[Berlin].kill(0)?;
    sites[Berlin].restore(&backup).await?;
    sites.wait_role(Berlin, "replaced", "frozen").await?;
    sites.put(Paris, "still-chosen").await
}

/// A standby has its leases only in the ledger.
async fn a_backup_of_the_standby_is_chosen(sites: &mut NamedSites, backup: &Path) -> Result<()> {
    sites[Berlin].kill(0)?;
    sites[Berlin].restore(backup).await?;
    sites.report("promote --as-is --to berlin").await?;
    let mut client = sites[Berlin].client().await?;
    let found = client.get("leased", None).await?;
    let lease = found.kvs().first().map_or(0, |key| key.lease());
    ensure!(lease != 0 && client.lease_time_to_live(lease, None).await?.ttl() > 0);
    Ok(())
}

async fn back_up_the_standby_with_a_lease(sites: &NamedSites, backup: &Path) -> Result<()> {
    let mut client = sites[Berlin].client().await?;
    let leased = PutOptions::new().with_lease(client.lease_grant(600, None).await?.id());
    client.put("leased", "", Some(leased)).await?;
    sites.wait_replicating(Berlin).await?;
    sites[Paris].save(0, backup).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn suggested_commands_choose_the_site_with_the_data() -> Result<()> {
    let mut sites = configured(Version::V3_6, Source::Raft).await?;
    sites.protect_paris().await?;
    the_primary_is_emptied(&mut sites).await?;
    the_standby_is_restored_from_the_primarys_backup(&mut sites).await?;
    let backup = sites.path("standby.db");
    back_up_the_standby_with_a_lease(&sites, &backup).await?;
    an_outdated_claim_is_restored(&mut sites).await?;
    a_backup_of_the_standby_is_chosen(&mut sites, &backup).await?;
    sites.assert_hooks(&[Berlin, Berlin, Paris, Berlin])
}
