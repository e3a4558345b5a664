//! Continues after the first move, with locks, wrong clocks and restored sites.

use anyhow::{Result, ensure};
use etcd_client::{
    AlarmAction, AlarmOptions, AlarmType, DeleteOptions, GetOptions, LeaseGrantOptions, PutOptions,
};
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_harness::Site::{Berlin, Paris};
use etcd_syncer_harness::{Cluster, Login, NamedSites, STREAM, Source, Version, clusters};
use etcd_syncer_model::pipeline::reserved;
use serde_json::json;

use super::configured;

async fn protected() -> Result<NamedSites> {
    let mut sites = configured(Version::V3_6, Source::Raft).await?;
    sites.protect_paris().await?;
    Ok(sites)
}

async fn queue_for_lock(cluster: &Cluster, lease: i64) -> Result<()> {
    let options = PutOptions::new().with_lease(lease);
    cluster.client().await?.put(format!("lock/{lease:x}"), "", Some(options)).await?;
    Ok(())
}

async fn create_revisions(cluster: &Cluster) -> Result<Vec<i64>> {
    let all = Some(GetOptions::new().with_prefix());
    let locks = cluster.client().await?.get("lock/", all).await?;
    Ok(locks.kvs().iter().map(|key| key.create_revision()).collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_from_after_a_failover_survive_the_failback() -> Result<()> {
    let mut sites = Box::pin(protected()).await?;
    let mut paris = sites[Paris].client().await?;
    for lease in 1..=4 {
        paris.lease_grant(600, Some(LeaseGrantOptions::new().with_id(lease))).await?;
    }
    for lease in [4, 1] {
        queue_for_lock(&sites[Paris], lease).await?;
    }
    sites.wait_protected(Paris).await?;
    sites[Paris].stop(0).await?;
    sites.report("promote --to berlin").await?;
    sites[Berlin].client().await?.delete("lock/1", None).await?;
    for lease in [3, 2, 1] {
        queue_for_lock(&sites[Berlin], lease).await?;
    }
    let expected = create_revisions(&sites[Berlin]).await?;
    sites[Paris].spawn(0)?;
    sites.wait_role(Paris, "replaced", "frozen").await?;
    sites.report("rejoin paris").await?;
    sites.wait_protected(Berlin).await?;
    let report = sites.report("switch --to paris").await?;
    let found = create_revisions(&sites[Paris]).await?;
    ensure!(found == expected, "{found:?} instead of {expected:?}: {report}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_guard_survives_a_deletion_of_all_keys() -> Result<()> {
    let mut sites = Box::pin(protected()).await?;
    sites[Paris].stop(0).await?;
    sites.report("promote --to berlin").await?;
    sites.kill_instance(0);
    let all = DeleteOptions::new().with_all_keys();
    sites[Berlin].client().await?.delete("", Some(all)).await?;
    sites.put(Berlin, "later").await?;
    sites.restart_instance(0)?;
    sites[Paris].spawn(0)?;
    sites.wait_role(Paris, "replaced", "frozen").await?;
    sites.report("rejoin paris").await?;
    sites.wait_protected(Berlin).await
}

/// Leaves the record of a command whose clock was an hour fast. The next choice comes after it.
async fn choose_with_fast_clock(cluster: &Cluster) -> Result<()> {
    let time = Timestamp::now().0 / 1000 + 3600;
    cluster.client().await?.put(reserved::open_key(STREAM), time.to_string(), None).await?;
    Ok(())
}

async fn assert_choice_of_paris_holds(sites: &mut NamedSites, command: &str) -> Result<()> {
    sites[Berlin].stop(0).await?;
    sites.report(command).await?;
    sites[Berlin].spawn(0)?;
    sites.wait_role(Berlin, "replaced", "frozen").await?;
    sites.put(Paris, "chosen").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_switchover_with_a_fast_clock_does_not_outrank_a_later_choice() -> Result<()> {
    let mut sites = Box::pin(protected()).await?;
    choose_with_fast_clock(&sites[Paris]).await?;
    sites.report("switch --to berlin").await?;
    assert_choice_of_paris_holds(&mut sites, "promote --to paris --as-is").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rejoin_with_a_fast_clock_does_not_outrank_a_later_failover() -> Result<()> {
    let mut sites = Box::pin(protected()).await?;
    sites.report("switch --to berlin").await?;
    choose_with_fast_clock(&sites[Berlin]).await?;
    sites.report("rejoin paris").await?;
    assert_choice_of_paris_holds(&mut sites, "promote --to paris").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_seeded_rejoin_with_a_fast_clock_does_not_outrank_a_later_failover() -> Result<()> {
    let mut sites = protected().await?;
    sites[Paris].kill(0)?;
    sites.report("promote --to berlin").await?;
    sites.seed(Paris).await?;
    choose_with_fast_clock(&sites[Berlin]).await?;
    sites.report("rejoin paris").await?;
    sites.wait_protected(Berlin).await?;
    assert_choice_of_paris_holds(&mut sites, "promote --to paris").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_seed_keeps_the_time_of_the_primarys_choice() -> Result<()> {
    let mut sites = protected().await?;
    sites.report("switch --to berlin").await?;
    choose_with_fast_clock(&sites[Berlin]).await?;
    sites.report("rejoin paris").await?;
    sites.wait_protected(Berlin).await?;
    sites.seed(Paris).await?;
    sites.wait_protected(Berlin).await?;
    assert_choice_of_paris_holds(&mut sites, "promote --to paris").await
}

/// No instance sees that paris has gone back. Its clients then pass the standby's position.
async fn restore_choose_and_rejoin(flags: &[&str], early_writes: usize) -> Result<()> {
    let mut sites = Box::pin(protected()).await?;
    let backup = sites.path("backup.db");
    sites[Paris].save(0, &backup).await?;
    sites.put(Paris, "later").await?;
    sites.wait_protected(Paris).await?;
    sites.kill_instance(0);
    sites[Paris].kill_all()?;
    sites[Paris].restore_with(&backup, flags).await?;
    for number in 0..40 {
        if number == early_writes {
            sites.report("promote --to paris --as-is").await?;
        }
        sites.put(Paris, "counter").await?;
    }
    sites.restart_instance(0)?;
    let report = sites.report("rejoin berlin").await?;
    ensure!(report["lost"]["written"][0] == "later", "{report}");
    sites.wait_protected(Paris).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_choice_records_that_the_standby_has_another_history() -> Result<()> {
    Box::pin(restore_choose_and_rejoin(&[], 0)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bumped_revision_shows_another_history_at_any_time() -> Result<()> {
    let flags = ["--bump-revision=1000000", "--mark-compacted"];
    Box::pin(restore_choose_and_rejoin(&flags, 39)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_site_that_rejoins_a_restored_primary_can_be_promoted() -> Result<()> {
    let mut sites = Box::pin(protected()).await?;
    sites.report("switch --to berlin").await?;
    sites.kill_instance(0);
    let backup = sites.path("backup.db");
    sites[Berlin].save(0, &backup).await?;
    sites[Berlin].kill_all()?;
    let flags = ["--bump-revision=1000000000", "--mark-compacted"];
    sites[Berlin].restore_with(&backup, &flags).await?;
    sites.report("promote --to berlin --as-is").await?;
    sites.restart_instance(0)?;
    let report = sites.report("rejoin paris").await?;
    ensure!(report["is_aligned"] == false, "{report}");
    sites.wait_protected(Berlin).await?;
    sites[Berlin].stop(0).await?;
    sites.refusal("promote --to paris --yes", "revision-out-of-reach").await?;
    let report = sites.report("promote --to paris --clients-stopped").await?;
    ensure!(report["clients"] == "below", "{report}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rejoin_lists_the_deletions_of_an_abandoned_site() -> Result<()> {
    let sites = Box::pin(protected()).await?;
    // A rejoin that is confirmed too late reports the new roles, and changes nothing.
    sites.confirm_after("rejoin berlin", "switch --to berlin", "no-standby").await?;
    sites[Berlin].client().await?.delete("first", None).await?;
    sites.report("promote --to paris --as-is").await?;
    sites.put(Paris, "never in berlin").await?;
    let report = sites.report("rejoin berlin").await?;
    ensure!(
        report["lost"]["deleted"] == json!(["first"]) && report["saved"].is_string(),
        "{report}"
    );

    sites.run("detach --yes").await?;
    sites.try_run("rejoin berlin").await?.assert_failure()?;
    ensure!(sites.learners(Paris).await?.is_empty());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_site_that_is_restored_from_the_other_one_gets_its_own_login() -> Result<()> {
    let secured = |login| Cluster::builder(Version::V3_6).secured(login);
    let both = clusters(secured(Login::Both), secured(Login::ProductionStandby)).await?;
    let mut sites = NamedSites::configure(both, Source::Raft, "")?;
    sites.protect_paris().await?;
    let [of_paris, of_berlin] = ["paris.db", "berlin.db"].map(|name| sites.path(name));
    sites[Paris].save(0, &of_paris).await?;
    sites.report("switch --to berlin").await?;
    sites[Berlin].save(0, &of_berlin).await?;
    for (site, backup) in [(Paris, of_berlin), (Berlin, of_paris)] {
        sites.kill_instance(0);
        sites[Paris].kill_all()?;
        sites[Berlin].kill_all()?;
        sites[site].restore(&backup).await?;
        let report = sites.report(&format!("promote --to {site} --as-is")).await?;
        ensure!(report["steps"][0]["id"] == "login-created", "{report}");
        sites.restart_instance(0)?;
        sites.wait_role(site, "primary", "accepts_writes").await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_primary_is_reported_and_can_be_abandoned() -> Result<()> {
    let sites = Box::pin(protected()).await?;
    sites.report("switch --to berlin").await?;
    let mut member = AlarmOptions::new();
    member.with_member(sites[Berlin].member_id(0)?);
    let mut berlin = sites[Berlin].client().await?;
    berlin.alarm(AlarmAction::Activate, AlarmType::Nospace, Some(member)).await?;
    sites.wait_role(Berlin, "primary", "full").await?;
    let report = sites.report("promote --to paris --as-is").await?;
    let steps = report["steps"].to_string();
    ensure!(steps.contains("roles-not-locked") && !steps.contains("disarm"), "{steps}");
    sites.wait_role(Paris, "primary", "accepts_writes").await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_site_gets_its_login_although_its_certificate_is_accepted() -> Result<()> {
    let secured = |login| Cluster::builder(Version::V3_6).secured(login);
    let both =
        clusters(secured(Login::ProductionPrimary), secured(Login::ProductionStandby)).await?;
    let mut sites = NamedSites::configure(both, Source::Raft, "")?;
    sites.put(Paris, "first").await?;
    let backup = sites.path("paris.db");
    sites[Paris].save(0, &backup).await?;
    sites[Paris].kill_all()?;
    sites[Berlin].kill_all()?;
    sites[Berlin].restore(&backup).await?;
    let report = sites.report("promote --to berlin --as-is").await?;
    ensure!(report["steps"][0]["id"] == "login-created", "{report}");
    Ok(())
}
