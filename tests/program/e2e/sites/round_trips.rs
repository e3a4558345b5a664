//! Moves the clients to the other site and back, with one service and one file.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_client::{AlarmType, DeleteOptions, GetOptions, PutOptions};
use etcd_syncer_harness::Site::{self, Berlin, Paris};
use etcd_syncer_harness::{
    Archive, Cluster, Login, NamedSites, PATIENCE, Source, Version, clusters, eventually,
};
use etcd_syncer_model::pipeline::reserved;
use serde_json::Value;

use super::{configured, drill, failing_status};
use crate::e2e::moves::old_primary::clear_alarms;

/// Switches over, and checks what the missing standby rules out.
async fn switch(sites: &NamedSites, to: Site) -> Result<()> {
    let old = to.other();
    sites.report(&format!("switch --to {to}")).await?;
    ensure!(sites.put(old, "late").await.is_err(), "{old} is writable");
    sites.put(to, &format!("written-in-{to}")).await?;
    for words in [
        format!("switch --yes --to {old}"),
        format!("promote --yes --to {old}"),
        format!("rejoin --yes {to}"),
        format!("seed --to {to} stale.db"),
        drill(&sites[to])?,
    ] {
        sites.refusal(&words, "no-standby").await?;
    }
    sites.try_run("check").await?.assert_error(2, "no-standby")
}

/// Runs the command that `status` suggests. It makes the commands of the move stale.
async fn rejoin(sites: &NamedSites, old: Site) -> Result<()> {
    let primary = old.other();
    sites.wait_role(old, "replaced", "frozen").await?;
    let status = failing_status(sites, "promoted").await?;
    sites.paste(&status, &["rejoin"]).await?;
    sites.wait_protected(primary).await?;
    for stale in ["switch --to", "promote --to"] {
        let report = sites.report(&format!("{stale} {primary}")).await?;
        ensure!(report["changed"] == false, "{report}");
    }
    sites.refusal(&format!("rejoin --yes {primary}"), "wrong-direction").await?;
    sites.run("status").await?;
    sites.run("check").await.map(drop)
}

/// The guard needs Berlin's password after the outage, because its certificate names no user.
async fn restart_with_berlin_unfrozen(sites: &mut NamedSites) -> Result<()> {
    sites.kill_instance(0);
    let alarms = [AlarmType::Nospace, AlarmType::Corrupt];
    clear_alarms(&sites[Berlin].client().await?, &alarms).await?;
    sites[Berlin].stop(0).await?;
    sites.restart_instance(0)?;
    sites.wait_role(Berlin, "replaced", "unreachable").await?;
    sites[Berlin].restart(0).await
}

async fn undo_a_deletion(sites: &NamedSites, primary: Site) -> Result<()> {
    let now = etcd_syncer_base::time::Timestamp::now().unix_seconds();
    sites.put(primary, "/app/a").await?;
    let is_archived = |status: &Value| status["archive"]["restorable_until"].as_f64() > Some(now);
    sites.wait_status("archived", is_archived).await?;
    let mut client = sites[primary].client().await?;
    let all = DeleteOptions::new().with_prefix();
    client.delete("/app/", Some(all)).await?;
    let undo = eventually("the deletion is archived", PATIENCE, async || {
        let history = sites.run("history --prefix=/app/").await?;
        let is_complete = |line: &&str| line.trim().starts_with("etcd-syncer undo");
        Ok(history.lines().rfind(is_complete).context(history.clone())?.to_owned())
    });
    sites.paste(&undo.await?, &["undo"]).await?;
    ensure!(sites.has(primary, "/app/a").await?);
    sites.wait_protected(primary).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_site_keeps_its_ca_password_and_hook_in_both_roles() -> Result<()> {
    let secured = |login| Cluster::builder(Version::V3_6).secured(login);
    let both = clusters(secured(Login::Both), secured(Login::ProductionStandby)).await?;
    let archive = Archive::in_directory()?;
    let options = format!("archive: {}", archive.url);
    let mut sites = NamedSites::configure(both, Source::Raft, &options)?;
    sites.protect_paris().await?;

    switch(&sites, Berlin).await?;
    rejoin(&sites, Paris).await?;
    ensure!(sites.learners(Berlin).await? == [1] && sites.learners(Paris).await?.is_empty());
    sites.run(&drill(&sites[Paris])?).await?;
    undo_a_deletion(&sites, Berlin).await?;

    switch(&sites, Paris).await?;
    restart_with_berlin_unfrozen(&mut sites).await?;
    rejoin(&sites, Berlin).await?;
    ensure!(sites.learners(Paris).await? == [1] && sites.learners(Berlin).await?.is_empty());
    for site in [Paris, Berlin] {
        sites[site].require_auth().await?;
        ensure!(sites.has(Paris, &format!("written-in-{site}")).await?);
    }
    sites.assert_hooks(&[Berlin, Paris])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_watch_source_follows_the_primary() -> Result<()> {
    let mut sites = configured(Version::V3_5, Source::Watch).await?;
    sites.protect_paris().await?;
    for to in [Berlin, Paris] {
        switch(&sites, to).await?;
        // Until the rejoin, a repeated command runs the hook again.
        sites.report(&format!("switch --to {to}")).await?;
        rejoin(&sites, to.other()).await?;
        ensure!(sites.learners(to).await?.is_empty());
    }
    sites.assert_hooks(&[Berlin, Berlin, Paris, Paris])
}

/// Writes new keys until `work` is done, so that a client's write is nearly always the last one.
async fn under_writes(primary: &Cluster, work: impl Future<Output = Result<()>>) -> Result<()> {
    let mut client = primary.client().await?;
    let writing = async {
        for number in 0.. {
            client.put(format!("order/{number}"), "", None).await?;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    };
    tokio::select! {
        failed = writing => failed,
        done = work => done,
    }
}

async fn a_client_stays_in_berlin(sites: &NamedSites, lease: i64) -> Result<()> {
    let is_early = |status: &Value| status["promotion"]["awaits_renewals"] == true;
    sites.wait_status("no all-clear yet", is_early).await?;
    let mut client = sites[Berlin].client().await?;
    let renewing = eventually("the status names the lock", PATIENCE, async || {
        client.lease_keep_alive(lease).await?;
        let printed = failing_status(sites, "promoted").await?;
        ensure!(printed.contains("held-lock"), "{printed}");
        Ok(())
    });
    renewing.await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rejoin_under_writes_keeps_their_revisions_without_ordered_writes() -> Result<()> {
    let both = clusters(Version::V3_6, Version::V3_6).await?;
    let mut sites = NamedSites::configure(both, Source::Raft, "ordered-writes: off")?;
    sites.protect_paris().await?;
    let status = sites.wait_status("any", |_| true).await?;
    ensure!(status["ordered_writes"].is_null(), "{status}");
    // Each revision leaves a journal in Berlin, unless it is part of a backlog. Together they exceed
    // one part of a snapshot's diff.
    let mut paris = sites[Paris].client().await?;
    let mut berlin = sites[Berlin].client().await?;
    let mut arrivals = berlin.watch("counter", None).await?;
    ensure!(arrivals.message().await?.is_some_and(|first| first.created()));
    for _ in 0..1_100 {
        paris.put("counter", "", None).await?;
        while arrivals.message().await?.context("the watch has ended")?.events().is_empty() {}
    }
    drop(arrivals);
    sites.report("switch --to berlin").await?;
    let count_only = GetOptions::new().with_prefix().with_count_only();
    let records = berlin.get(reserved::PREFIX, Some(count_only)).await?;
    ensure!(records.count() > 1_000, "{} records", records.count());
    let rejoining = Box::pin(async {
        sites.report("rejoin paris").await?;
        sites.wait_replicating(Berlin).await
    });
    under_writes(&sites[Berlin], rejoining).await?;

    let mut client = sites[Berlin].client().await?;
    let lease = client.lease_grant(20, None).await?.id();
    let leased = PutOptions::new().with_lease(lease);
    client.put("held-lock", "", Some(leased)).await?;
    let report = sites.report("switch --to paris").await?;
    ensure!(report["clients"] == "same", "{report}");
    a_client_stays_in_berlin(&sites, lease).await
}
