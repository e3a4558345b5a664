//! Fails over from a lost site, which then returns with its disks or is rebuilt from a seed.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_syncer_base::exit::Cause;
use etcd_syncer_harness::Site::{Berlin, Paris};
use etcd_syncer_harness::{
    Cluster, META_PREFIX, NamedSites, PATIENCE, STREAM, Source, Version, assert_aligned, clusters,
    eventually, read_keys,
};
use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_model::pipeline::reserved;
use serde_json::{Value, json};

use super::{configured, failing_status};

async fn paris_returns_with_a_lost_write(sites: &mut NamedSites) -> Result<()> {
    sites.kill_instance(0);
    sites.put(Paris, "lost").await?;
    sites[Paris].stop(0).await?;
    sites.report("promote --to berlin").await?;
    sites.put(Berlin, "newer").await?;
    sites[Paris].restart(0).await?;
    let status = sites.try_run("status").await?.stdout;
    ensure!(status.starts_with("SPLIT BRAIN"), "{status}");
    sites[Paris].stop(0).await?;

    sites.restart_instance(0)?;
    sites.wait_role(Paris, "replaced", "unreachable").await?;
    failing_status(sites, "promoted").await?;
    sites[Paris].spawn(0)?;
    sites.wait_role(Paris, "replaced", "frozen").await?;

    sites.run("rejoin paris --dry-run").await?;
    sites.try_run("rejoin paris").await?.assert_failure()?;
    ensure!(sites.has(Paris, "lost").await? && sites.put(Paris, "late").await.is_err());

    let report = sites.report("rejoin paris").await?;
    ensure!(report["lost"]["written"] == json!(["lost"]), "{report}");
    let saved = report["saved"].as_str().context("nothing was saved")?;
    ensure!(sites.path(saved).is_file(), "{report}");
    sites.wait_protected(Berlin).await?;
    ensure!(sites.has(Paris, "newer").await? && !sites.has(Paris, "lost").await?);
    Ok(())
}

/// `attach` and `rejoin` test the port just when an instance may find its direction.
async fn the_peer_port_is_briefly_in_use(sites: &mut NamedSites) -> Result<()> {
    sites.kill_instance(0);
    let members = sites[Paris].member_list().await?;
    let learner = members.iter().find(|member| member.is_learner());
    let url = &learner.context("no learner")?.peer_urls()[0];
    let listener = tokio::net::TcpListener::bind(url.trim_start_matches("http://")).await?;
    sites.restart_instance(0)?;
    sites.wait_role(Paris, "primary", "accepts_writes").await?;
    // An instance that gives up at once has exited by then.
    tokio::time::sleep(Duration::from_millis(300)).await;
    drop(listener);
    Ok(())
}

async fn berlin_is_rebuilt_from_a_seed(sites: &mut NamedSites) -> Result<()> {
    sites[Berlin].kill(0)?;
    sites.report("promote --to paris").await?;
    sites.refusal("remove --yes", "old-primary-unreadable").await?;
    sites.seed(Berlin).await?;
    sites.wait_role(Berlin, "rejoining", "has_checkpoint").await?;
    sites.refusal("switch --yes --to berlin", "no-standby").await?;
    let printed = sites.run("rejoin berlin --yes").await?;
    the_peer_port_is_briefly_in_use(sites).await?;
    sites.wait_protected(Paris).await?;
    sites.paste(&printed, &["attach"]).await?;
    assert_aligned(&sites[Paris], &sites[Berlin]).await
}

async fn paris_is_retired(sites: &NamedSites) -> Result<()> {
    sites.report("switch --to berlin").await?;
    sites.wait_role(Paris, "replaced", "frozen").await?;
    ensure!(sites.report("remove").await?["changed"] == true);
    // The instance still runs, and must not take the deletion for an accident.
    tokio::time::sleep(Duration::from_secs(3)).await;
    let (_, keys) = read_keys(&sites[Berlin].client().await?).await?;
    ensure!(!keys.keys().any(|key| key.starts_with(META_PREFIX)), "{keys:?}");
    ensure!(sites[Paris].member_list().await?.iter().all(|member| !member.is_learner()));
    ensure!(sites.put(Paris, "late").await.is_err());
    sites.put(Berlin, "alone").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_site_is_lost_and_rejoins_and_one_is_retired() -> Result<()> {
    Box::pin(lose_each_site(Version::V3_7)).await
}

pub(in crate::e2e) async fn lose_each_site(version: Version) -> Result<()> {
    let mut sites = configured(version, Source::Raft).await?;
    sites.protect_paris().await?;
    Box::pin(paris_returns_with_a_lost_write(&mut sites)).await?;
    Box::pin(berlin_is_rebuilt_from_a_seed(&mut sites)).await?;
    paris_is_retired(&sites).await?;
    // Berlin claims nothing any more, so the roles are undecided.
    sites.empty(Paris).await?;
    ensure!(sites.report("remove").await?["changed"] == false);
    sites.assert_hooks(&[Berlin, Paris, Berlin])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_hook_is_repeatable_and_an_unfinished_rejoin_needs_consent() -> Result<()> {
    let mut sites = configured(Version::V3_6, Source::Raft).await?;
    sites.protect_paris().await?;
    // The hook cannot append to a directory.
    std::fs::create_dir(sites.path("hooks"))?;
    let failed = sites.try_run("switch --to berlin --yes").await?;
    std::fs::remove_dir(sites.path("hooks"))?;
    sites[Paris].kill(0)?;
    let printed = failed.stderr;
    sites.paste(&printed, &["promote"]).await?;
    sites.assert_hooks(&[Berlin])?;

    sites[Paris].spawn(0)?;
    sites.wait_role(Paris, "replaced", "frozen").await?;
    sites.put(Berlin, "later").await?;
    sites.kill_instance(0);
    sites.interrupt("rejoin paris --yes", "checkpoint-written").await?;
    sites[Berlin].kill(0)?;
    let refusal = sites.try_run("promote --to paris --yes").await?;
    refusal.assert_error(Cause::CannotResume.exit_code().into(), "rejoin-unfinished")?;
    let preview = sites.try_run("promote --to paris --accept-loss --dry-run").await?;
    let summary = preview.printed();
    ensure!(summary.contains("NOT FINISHED ITS REJOIN"), "{summary}");

    sites.restart_instance(0)?;
    sites.wait_role(Paris, "rejoining", "has_checkpoint").await?;
    let advice = failing_status(&sites, "promoted").await?;
    sites.paste(&advice, &["promote", "--accept-loss"]).await?;
    sites.assert_hooks(&[Berlin, Paris])?;
    ensure!(!sites.has(Paris, "later").await?);
    // The rejoin had not moved the learner yet.
    sites.kill_instance(0);
    sites.run("detach --yes").await?;
    ensure!(sites.learners(Paris).await?.is_empty());
    sites.put(Paris, "accepted").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unfinished_rejoin_is_promoted_after_the_primary_was_emptied() -> Result<()> {
    let mut sites = configured(Version::V3_6, Source::Raft).await?;
    sites.protect_paris().await?;
    sites.report("switch --to berlin").await?;
    sites.kill_instance(0);
    sites.interrupt("rejoin paris --yes", "checkpoint-written").await?;
    sites.empty(Berlin).await?;
    sites.restart_instance(0)?;
    let advice = failing_status(&sites, "roles_undecided").await?;
    sites.paste(&advice, &["promote", "--force", "--accept-loss"]).await?;
    ensure!(sites.has(Paris, "first").await?);
    sites.assert_hooks(&[Berlin, Paris])
}

/// The second instance is attached while the first is active, as in the manual.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rebuilt_site_rejoins_with_all_instances() -> Result<()> {
    let mut sites = configured(Version::V3_6, Source::Raft).await?;
    sites.configure_instance(Source::Raft, "")?;
    sites.protect_paris().await?;
    eventually("the checkpoint lists both", PATIENCE, async || {
        sites.wait_protected(Paris).await?;
        let (_, keys) = read_keys(&sites[Berlin].client().await?).await?;
        let stored = &keys[&reserved::checkpoint_key(STREAM)[..]];
        let holder = Checkpoint::decode(&stored.value)?.holder;
        ensure!(holder.is_some_and(|holder| holder.others.len() == 1));
        Ok(())
    })
    .await?;
    sites[Paris].kill(0)?;
    sites.report("promote --to berlin").await?;
    sites.seed(Paris).await?;
    let printed = sites.run("rejoin paris --yes").await?;
    ensure!(!printed.contains("attach"), "{printed}");
    ensure!(sites.learners(Berlin).await? == [2]);
    sites.kill_instance(0);
    sites.wait_protected(Berlin).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unrelated_cluster_at_a_lost_sites_addresses_is_not_frozen() -> Result<()> {
    let mut sites = configured(Version::V3_6, Source::Raft).await?;
    sites.protect_paris().await?;
    let old_id = sites[Paris].cluster_id().await?;
    sites[Paris].kill(0)?;
    sites.report("promote --to berlin").await?;
    let unrelated = Cluster::builder(Version::V3_6).start().await?;
    unrelated.client().await?.put("theirs", "", None).await?;
    let file = sites.path("unrelated.db");
    unrelated.save(0, &file).await?;
    sites[Paris].restore_with(&file, &["--initial-cluster-token=unrelated"]).await?;
    ensure!(sites[Paris].cluster_id().await? != old_id);
    let is_in_doubt = |status: &Value| status.to_string().contains("or to another cluster");
    sites.wait_status("the guard has examined it", is_in_doubt).await?;
    sites.try_run("status").await?.assert_failure()?;
    sites.put(Paris, "still-theirs").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_script_finds_the_primary_without_an_instance() -> Result<()> {
    let mut sites = configured(Version::V3_6, Source::Raft).await?;
    sites.protect_paris().await?;
    sites.kill_instance(0);
    let output = sites.try_run("status --json").await?;
    output.assert_code(2)?;
    let status = output.json()?;
    let first = &status["sites"][0];
    ensure!(first["name"] == "paris" && first["role"] == "primary", "{status}");
    ensure!(status["error"]["exit_code"] == 2, "{status}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rejoin_changes_nothing_while_the_primary_would_refuse_the_learner() -> Result<()> {
    let berlin = Cluster::builder(Version::V3_6).members(3).with_reconfig_check();
    let mut sites =
        NamedSites::configure(clusters(Version::V3_6, berlin).await?, Source::Raft, "")?;
    sites.protect_paris().await?;
    sites.report("switch --to berlin").await?;
    let follower = (sites[Berlin].leader().await? + 1) % 3;
    sites[Berlin].kill(follower)?;
    let refused = sites.try_run("rejoin paris --yes").await?;
    let printed = &refused.stderr;
    ensure!(!refused.is_success() && printed.contains("do not respond"), "{printed}");
    ensure!(sites.put(Paris, "late").await.is_err());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rejoin_from_a_new_host_removes_the_learner_of_the_lost_host() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let archive = &format!("archive: {}", directory.path().display());
    let both = clusters(Version::V3_6, Version::V3_6).await?;
    let mut sites = NamedSites::configure(both, Source::Raft, archive)?;
    sites.protect_paris().await?;
    eventually("the archive is restorable", PATIENCE, async || {
        sites.run("restore latest.db").await
    })
    .await?;
    sites.kill_instance(0);
    sites[Paris].kill_all()?;
    sites.report("promote --to berlin").await?;
    sites[Paris].restart(0).await?;

    sites.configure_instance(Source::Raft, archive)?;
    let output = sites.try_run("rejoin paris --yes --config=instance-1.yaml").await?;
    output.assert_success()?;
    let warnings = output.stderr;
    ensure!(!warnings.contains("may not continue"), "{warnings}");
    ensure!(sites.learners(Paris).await?.is_empty());
    ensure!(sites.learners(Berlin).await? == [1]);
    sites.restart_instance(1)?;
    sites.wait_protected(Berlin).await
}

async fn switchover_summary(sites: &NamedSites) -> Result<String> {
    let output = sites.try_run("switch --to berlin --dry-run").await?;
    output.assert_success()?;
    Ok(output.stderr)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_switchover_warns_of_a_standby_member_that_is_down() -> Result<()> {
    let berlin = Cluster::builder(Version::V3_6).members(3);
    let mut sites =
        NamedSites::configure(clusters(Version::V3_6, berlin).await?, Source::Raft, "")?;
    sites.protect_paris().await?;
    let summary = switchover_summary(&sites).await?;
    ensure!(!summary.contains("serves no reads"), "{summary}");

    let follower = (sites[Berlin].leader().await? + 1) % 3;
    sites[Berlin].kill(follower)?;
    let summary = switchover_summary(&sites).await?;
    ensure!(summary.contains("serves no reads"), "{summary}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rejoin_does_not_need_the_archive() -> Result<()> {
    let mut sites = configured(Version::V3_6, Source::Raft).await?;
    sites.protect_paris().await?;
    sites.report("switch --to berlin").await?;
    let below_a_file = sites.path("instance-0.yaml/archive");
    let rejoin = format!("rejoin paris --archive={}", below_a_file.display());
    sites.report(&rejoin).await?;
    sites.wait_protected(Berlin).await
}
