//! Mistakes in a setup must not look like a healthy standby.

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::Site::{Berlin, Paris};
use etcd_syncer_harness::{
    Capture as _, Cluster, HOST, Login, NamedSites, PATIENCE, Source, Version, clusters, eventually,
};
use serde_json::Value;

async fn wait_risk(sites: &NamedSites, check: &str) -> Result<()> {
    let has_risk = |status: &Value| {
        let mut risks = status["failover_risks"].as_array().into_iter().flatten();
        risks.any(|risk| risk["check"] == check)
    };
    sites.wait_status(check, has_risk).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_without_the_seed_is_reported() -> Result<()> {
    let berlin = Cluster::builder(Version::V3_6).members(2);
    let both = clusters(Version::V3_6, berlin).await?;
    let mut sites = NamedSites::configure(both, Source::Watch, "")?;
    sites.put(Paris, "first").await?;
    sites.run("seed --to berlin seed.db").await?;
    let seed = sites.path("seed.db");
    sites[Berlin].kill_all()?;
    sites[Berlin].restore_all_but_one(&seed).await?;
    // A member that responds too slowly is not compared.
    eventually("attach and check fail", PATIENCE, async || {
        sites.try_run("attach --to berlin --dry-run").await?.assert_failure()?;
        sites.refusal("check", "standby-members-differ").await
    })
    .await?;
    sites.restart_instance(0)?;
    wait_risk(&sites, "standby_members").await?;
    let mut status = sites.subcommand("status");
    status.env("ETCD_SYNCER_STREAM", "another");
    status.capture().await?.assert_error(2, "other-instance")?;
    let switch = "switch --to berlin --dry-run";
    let is_refused = async || sites.refusal(switch, "standby-members-differ").await;
    eventually(switch, PATIENCE, is_refused).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_for_another_user_asks_for_a_restart() -> Result<()> {
    let cluster = || Cluster::builder(Version::V3_6).secured(Login::ProductionPrimary);
    let mut sites = NamedSites::configure(clusters(cluster(), cluster()).await?, Source::Raft, "")?;
    sites.protect_paris().await?;
    let security = sites[Berlin].security().context("not secured")?;
    let (old, new) = (security.issue(HOST)?, security.issue("root")?);
    std::fs::copy(new.cert, old.cert)?;
    std::fs::copy(new.key, old.key)?;
    wait_risk(&sites, "certificate").await
}

#[tokio::test]
async fn a_seed_has_only_the_keys_in_scope_or_is_refused() -> Result<()> {
    let both = clusters(Version::V3_6, Version::V3_6).await?;
    let mut sites = NamedSites::configure(both, Source::Raft, "exclude-prefix: /events/")?;
    sites.put(Paris, "kept").await?;
    sites.put(Paris, "/events/one").await?;
    let mut renaming = sites.subcommand("seed --to berlin seed.db");
    renaming.env("ETCD_SYNCER_REWRITE_PREFIX", "a=b").capture().await?.assert_code(64)?;
    ensure!(!sites.path("seed.db").exists());

    sites.seed(Berlin).await?;
    sites.run("attach --yes").await?;
    sites.restart_instance(0)?;
    sites.put(Paris, "/events/two").await?;
    sites.wait_replicating(Paris).await?;
    ensure!(sites.has(Berlin, "kept").await?);
    for excluded in ["/events/one", "/events/two"] {
        ensure!(!sites.has(Berlin, excluded).await?, "{excluded}");
    }
    let is_aligned = |status: &Value| status["revision"]["is_aligned"] == true;
    sites.wait_status("aligned", is_aligned).await?;
    sites.run("check").await.map(drop)
}
