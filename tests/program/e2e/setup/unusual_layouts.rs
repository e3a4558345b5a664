//! Tests the commands with a stopped first member, a chain of standbys, and two primaries that have
//! one cluster id.

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::Direction::{Forward, Reverse};
use etcd_syncer_harness::{
    Cluster, Installation, Login, PATIENCE, Pair, Source, Syncer, Version, attach_within, clusters,
    command, command_without_stream, free_port, wait_in_sync,
};
use serde_json::Value;

/// The names of the checks for which `attach --json` has reported a warning.
fn warnings(report: &str) -> Result<Vec<String>> {
    let report: Value = serde_json::from_str(report)?;
    let checks = report["checks"].as_array().context("no checks")?;
    let warnings = checks.iter().filter(|check| check["outcome"] == "warning");
    Ok(warnings.filter_map(|check| check["what"].as_str()).map(str::to_owned).collect())
}

#[tokio::test]
async fn the_runbooks_work_while_the_first_member_of_each_cluster_is_down() -> Result<()> {
    let secured = |login| Cluster::builder(Version::V3_7).members(3).secured(login);
    let (a, b) =
        clusters(secured(Login::ProductionPrimary), secured(Login::ProductionStandby)).await?;
    let mut site = Installation::configure(a, b)?;
    site.a.stop(0).await?;
    site.seed().await?;
    site.b.stop(0).await?;
    let report = site.run(Forward, "attach --dry-run --json").await?;
    ensure!(warnings(&report)?.contains(&"standby".to_owned()), "{report}");
    site.attach().await?;
    site.a.client_of(1).await?.put("on A", "", None).await?;
    let report = site.run(Forward, "switch --yes").await?;
    site.b.client_of(1).await?.put("on B", "", None).await?;
    let rejoin = site.convert_as_printed(&report).await?;
    site.run(Reverse, &rejoin).await?;
    site.wait_status(Reverse).await?;
    site.run(Reverse, "switch --yes --to site-a").await?;
    let mut client = site.a.client_of(1).await?;
    for key in ["on A", "on B"] {
        ensure!(client.delete(key, None).await?.deleted() == 1, "{key}");
    }
    site.run(Forward, "rejoin --yes site-b").await.map(drop)
}

#[tokio::test]
async fn attach_warns_of_a_chain_until_the_first_standby_is_promoted() -> Result<()> {
    let pair = Pair::start(Version::V3_6, Version::V3_6).await?;
    let third = Cluster::builder(Version::V3_6).start().await?;
    let directory = tempfile::tempdir()?;
    let data_dir = format!("--data-dir={}", directory.path().display());
    let primary = format!("--primary-endpoints={}", pair.standby.endpoints());
    let warns = async |source: &str| {
        let args = ["--dry-run", "--json", &primary, &data_dir, source];
        let output = command("attach", &third, &args).await?;
        output.assert_success()?;
        anyhow::Ok(warnings(&output.stdout)?.contains(&"chain".to_owned()))
    };
    let learner = format!("--advertise-peer-url=http://127.0.0.1:{}", free_port()?);
    ensure!(warns(&learner).await?);
    ensure!(warns("--source=watch").await?);
    pair.run_move("switch", &[]).await?;
    ensure!(!warns("--source=watch").await?);
    Ok(())
}

#[tokio::test]
async fn switch_names_a_cluster_id_that_two_primaries_share() -> Result<()> {
    let peer_url = format!("http://127.0.0.1:{}", free_port()?);
    let template = Cluster::builder(Version::V3_6).extra_args([
        format!("--initial-advertise-peer-urls={peer_url}"),
        format!("--initial-cluster=m0={peer_url}"),
        "--initial-cluster-token=template".to_owned(),
    ]);
    let (one, other) = clusters(template.clone(), template).await?;
    ensure!(one.cluster_id().await? == other.cluster_id().await?);
    let standby = Cluster::builder(Version::V3_6).start().await?;
    let replicate = async |primary: &Cluster, name: &str, writes: usize| {
        for _ in 0..writes {
            primary.client().await?.put(format!("{name}/key"), "", None).await?;
        }
        let builder = Syncer::builder(primary, &standby)?.source(Source::Watch).stream(name);
        let builder = builder.args([format!("--include-prefix={name}/")]);
        let (mut syncer, _) = attach_within(primary, builder, PATIENCE).await?;
        wait_in_sync(&mut syncer, primary).await?;
        anyhow::Ok(syncer)
    };
    let _instances = [replicate(&one, "one", 1).await?, replicate(&other, "other", 5).await?];
    let primary = format!("--primary-endpoints={}", one.endpoints());
    let switch = async |streams| {
        command_without_stream(&standby, &["switch", "--yes", streams, &primary]).await
    };
    switch("--all-streams").await?.assert_error(1, "shared-cluster-id")?;
    switch("--stream=one").await?.assert_success()?;
    ensure!(one.client().await?.put("late", "", None).await.is_err());
    other.client().await?.put("late", "", None).await?;
    Ok(())
}
