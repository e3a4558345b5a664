//! The status and the moves check where the applications' own address leads.

use anyhow::{Result, ensure};
use etcd_syncer_harness::Site::{Berlin, Paris};
use etcd_syncer_harness::program::assert_contains_all;
use etcd_syncer_harness::{
    Cluster, Link, Login, NamedSites, Source, Version, clusters, command_without_stream,
};
use serde_json::Value;

async fn wait_for_route(sites: &NamedSites, leads_to: &str) -> Result<String> {
    let is_expected = |status: &Value| status["application_endpoint"]["leads_to"] == leads_to;
    sites.wait_status(leads_to, is_expected).await?;
    let label = format!("application_endpoint_info{{leads_to=\"{leads_to}\"");
    assert_contains_all(&sites.get("/metrics").await?.concat(), &[&label])?;
    Ok(sites.try_run("status").await?.stdout)
}

/// Each site has its own CA, and serves no status without a login.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_move_fails_unless_the_address_follows_it() -> Result<()> {
    let secured = Cluster::builder(Version::V3_6).secured(Login::Passwords);
    let both = clusters(secured.clone(), secured).await?;
    let router = Link::to(&both.0.endpoints()).await?;
    let options = format!("application-endpoint: {}\non-open-timeout: 3s", router.url);
    let mut sites = NamedSites::configure(both, Source::Watch, &options)?;
    sites.protect_paris().await?;
    assert_contains_all(&wait_for_route(&sites, "primary").await?, &["leads to paris"])?;

    let switched = sites.try_run("switch --to berlin --yes").await?;
    switched.assert_error(1, "applications-not-moved")?;
    let report = switched.stdout;
    assert_contains_all(&report, &["Clients: NOT MOVED", "still leads to the old primary"])?;
    sites.put(Berlin, "open").await?;
    ensure!(sites.put(Paris, "frozen").await.is_err());
    assert_contains_all(&wait_for_route(&sites, "wrong_cluster").await?, &["WRONG CLUSTER"])?;
    drop(router);
    assert_contains_all(&wait_for_route(&sites, "nowhere").await?, &["leads to no cluster"])?;

    let repaired = sites[Berlin].client_address(0)?;
    let words = format!("promote --to berlin --application-endpoint={repaired}");
    let route = &sites.report(&words).await?["application_endpoint"];
    ensure!(route["error"].is_null() && route["seconds"].as_f64() > Some(0.0), "{route}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_status_fails_while_the_address_leads_to_the_standby() -> Result<()> {
    let both = clusters(Version::V3_6, Version::V3_6).await?;
    let router = Link::to(&both.1.endpoints()).await?;
    let options = format!("application-endpoint: {}", router.url);
    let mut sites = NamedSites::configure(both, Source::Watch, &options)?;
    sites.protect_paris().await?;
    assert_contains_all(&wait_for_route(&sites, "wrong_cluster").await?, &["In sync"])?;
    sites.try_run("status").await?.assert_code(1)?;
    let table = command_without_stream(&sites[Berlin], &["status"]).await?;
    table.assert_code(1)?;
    assert_contains_all(&table.stdout, &["WRONG CLUSTER"])?;

    drop(router);
    wait_for_route(&sites, "nowhere").await?;
    sites.try_run("status").await?.assert_code(1)
}
