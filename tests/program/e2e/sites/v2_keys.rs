//! Keys of the v2 API are not replicated, so every report on the standby must name them.

use anyhow::{Result, ensure};
use etcd_syncer_harness::Site::Paris;
use etcd_syncer_harness::program::assert_contains_all;
use etcd_syncer_harness::{
    Capture as _, Cluster, ClusterBuilder, NamedSites, PATIENCE, Pair, Source, Version, Way,
    clusters, command, eventually,
};
use serde_json::Value;

const WARNING: &str = "V2 KEYS ARE NOT REPLICATED";

pub(crate) async fn v2_request(cluster: &Cluster, method: &str, path: &str) -> Result<()> {
    let url = format!("{}/v2/keys/{path}", cluster.endpoints());
    let mut curl = tokio::process::Command::new("curl");
    curl.args(["--silent", "--fail-with-body", "--request", method, &url]);
    curl.capture().await?.assert_success()
}

fn with_v2_api(version: Version) -> ClusterBuilder {
    Cluster::builder(version).extra_args(["--enable-v2=true"])
}

fn has_risk(status: &Value) -> bool {
    let mut risks = status["failover_risks"].as_array().into_iter().flatten();
    risks.any(|risk| risk["check"] == "v2_keys")
}

async fn sites_with_v2_keys(version: Version, source: Source) -> Result<NamedSites> {
    let both = clusters(with_v2_api(version), Version::V3_6).await?;
    let mut sites = NamedSites::configure(both, source, "")?;
    sites.protect_paris().await?;
    v2_request(&sites[Paris], "PUT", "service/db/leader?value=node1").await?;
    // A stream that has run before is not stopped.
    sites.restart_instance(0)?;
    sites.wait_replicating(Paris).await?;
    sites.wait_status("the risk", has_risk).await?;
    Ok(sites)
}

async fn switchover_needs_a_decision(version: Version, source: Source) -> Result<()> {
    let sites = sites_with_v2_keys(version, source).await?;
    let status = sites.try_run("status").await?;
    status.assert_code(1)?;
    assert_contains_all(&status.stdout, &[WARNING, "\"/service\"", "at risk"])?;
    let checked = sites.run("check").await?;
    assert_contains_all(&checked, &[WARNING, "equal, except for the v2 keys"])?;
    let refusal = sites.refusal("switch --to berlin --yes", "v2-keys").await?;
    assert_contains_all(&refusal, &["--force"])?;
    sites.put(Paris, "not frozen").await?;
    let report = sites.run("switch --to berlin --yes --force").await?;
    assert_contains_all(&report, &[WARNING, "only the keys in the warnings"])?;
    ensure!(!report.contains("loss: none"), "{report}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn switchover_of_a_learner_needs_a_decision() -> Result<()> {
    Box::pin(switchover_needs_a_decision(Version::V3_4, Source::Raft)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn switchover_of_a_watch_needs_a_decision() -> Result<()> {
    Box::pin(switchover_needs_a_decision(Version::V3_5, Source::Watch)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn switchover_does_not_rule_out_keys_that_it_cannot_list() -> Result<()> {
    let primary = with_v2_api(Version::V3_5).reached(Way::SeparateHttpPort);
    let mut sites =
        NamedSites::configure(clusters(primary, Version::V3_6).await?, Source::Raft, "")?;
    sites.protect_paris().await?;
    let report = sites.run("switch --to berlin --yes --force").await?;
    assert_contains_all(&report, &["v2 keys cannot be listed"])?;
    ensure!(!report.contains("loss: none"), "{report}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failover_only_warns() -> Result<()> {
    let mut sites = sites_with_v2_keys(Version::V3_5, Source::Raft).await?;
    sites[Paris].kill(0)?;
    assert_contains_all(&sites.run("promote --to berlin --yes").await?, &[WARNING])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleting_the_keys_ends_the_warning() -> Result<()> {
    let sites = sites_with_v2_keys(Version::V3_5, Source::Raft).await?;
    v2_request(&sites[Paris], "DELETE", "service?recursive=true").await?;
    let report = sites.run("switch --to berlin --dry-run").await?;
    ensure!(!report.contains(WARNING), "{report}");
    let is_ready = |status: &Value| !has_risk(status);
    sites.wait_status("no risk", is_ready).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_shows_the_keys_without_the_primarys_endpoints() -> Result<()> {
    let pair = Pair::builder(with_v2_api(Version::V3_5), Version::V3_6);
    let mut pair = Box::pin(pair.start()).await?;
    v2_request(&pair.primary, "PUT", "leader?value=node1").await?;
    pair.syncer.wait_status("the risk", PATIENCE, has_risk).await?;
    eventually("a failover would warn", PATIENCE, async || {
        let forecast = command("promote", &pair.standby, &["--force", "--dry-run"]).await?;
        assert_contains_all(&forecast.stderr, &[WARNING])
    })
    .await
}
