//! `rejoin` refuses while a client still writes to the old primary, and for no other traffic.

use std::convert::Infallible;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_client::{Client, PutOptions};
use etcd_syncer_harness::Site::{Berlin, Paris};
use etcd_syncer_harness::{
    Authority, Capture as _, Cluster, Link, Login, NamedSites, PATIENCE, Process, SMALL_MARGIN,
    Source, Version, clusters, eventually, free_port, http_get, on, tools,
};
use serde_json::{Value, json};

use super::configured;

const REFUSAL: &str = "clients-left-behind";

/// A client without a lease, which retries whatever the response is.
async fn keep_writing(mut client: Client) -> Infallible {
    loop {
        drop(client.put("forgotten", "", None).await);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_retries_is_shown_and_refuses_the_rejoin() -> Result<()> {
    on(&[Version::V3_5], async |version| {
        let mut sites = configured(version, Source::Raft).await?;
        sites.protect_paris().await?;
        sites.report("switch --to berlin").await?;
        let mut paris = sites[Paris].client().await?;
        let _watch = paris.watch("config", None).await?;
        let forecast = sites.report("rejoin paris --dry-run").await?;
        let warnings = forecast["warnings"].to_string();
        ensure!(warnings.contains("open watches on the old primary: 1"));

        let writer = tokio::spawn(keep_writing(paris.clone()));
        let printed = sites.refusal("rejoin paris --yes", REFUSAL).await?;
        ensure!(printed.contains("still try to write"), "{printed}");
        ensure!(sites.put(Paris, "late").await.is_err());
        let is_shown = |status: &Value| {
            let promotion = &status["promotion"];
            promotion["rejected_writes"].as_u64() > Some(0) && promotion["open_watches"] == 1
        };
        sites.wait_status("rejected writes", is_shown).await?;

        sites.report("rejoin paris --force").await?;
        writer.abort();
        sites.wait_protected(Berlin).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_writable_old_primary_is_frozen_and_then_observed() -> Result<()> {
    let both = clusters(Version::V3_6, Version::V3_6).await?;
    let mut sites = NamedSites::configure(both, Source::Raft, "fence-primary: false")?;
    sites.protect_paris().await?;
    sites.try_run("promote --to berlin --force --yes").await?.assert_code(1)?;
    sites.put(Berlin, "open").await?;
    let writer = tokio::spawn(keep_writing(sites[Paris].client().await?));
    sites.refusal("rejoin paris --yes", REFUSAL).await?;
    ensure!(sites.put(Paris, "late").await.is_err());
    writer.abort();
    sites.report("rejoin paris").await?;
    sites.wait_protected(Berlin).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hold_ends_with_the_next_move() -> Result<()> {
    let mut sites = configured(Version::V3_6, Source::Raft).await?;
    sites.protect_paris().await?;
    sites[Paris].client().await?.lease_grant(600, None).await?;
    let mut holding = sites.subcommand("switch --to berlin --yes --hold 1h").spawn()?;
    sites.wait_role(Berlin, "primary", "accepts_writes").await?;
    let rejoining = async || sites.report("rejoin paris").await;
    eventually("the switchover has ended", PATIENCE, rejoining).await?;
    sites.wait_protected(Berlin).await?;
    ensure!(holding.try_wait()?.is_none());
    sites.report("switch --to paris").await?;
    ensure!(tokio::time::timeout(PATIENCE, holding.wait()).await??.success());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_holds_the_leases_of_clients_that_reconnect_late() -> Result<()> {
    let mut sites = configured(Version::V3_6, Source::Raft).await?;
    sites.protect_paris().await?;
    let mut client = sites[Paris].client().await?;
    let lease = client.lease_grant(5, None).await?.id();
    client.put("provider", "", Some(PutOptions::new().with_lease(lease))).await?;
    eventually("the provider is replicated", PATIENCE, async || {
        client.lease_keep_alive(lease).await?;
        ensure!(sites.has(Berlin, "provider").await?);
        Ok(())
    })
    .await?;
    sites[Paris].kill(0)?;
    let began = Instant::now();
    sites.run("promote --to berlin --yes --hold 12s").await?;
    ensure!(began.elapsed() >= Duration::from_secs(12) && sites.has(Berlin, "provider").await?);
    eventually("the lease expires after the hold", PATIENCE, async || {
        ensure!(!sites.has(Berlin, "provider").await?);
        Ok(())
    })
    .await
}

/// Three members share a line of 512 kbit/s, on which their metrics take several seconds.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rejoin_reads_the_metrics_over_a_slow_line() -> Result<()> {
    let mut sites = configured(Version::V3_6, Source::Watch).await?;
    sites.protect_paris().await?;
    sites.report("switch --to berlin").await?;
    sites.kill_instance(0);
    let direct = sites[Paris].endpoints();
    let line = Link::slow(&direct, 64_000 / 3).await?;
    let file = sites.path("instance-0.yaml");
    std::fs::write(&file, std::fs::read_to_string(&file)?.replace(&direct, &line.url))?;
    sites.report("rejoin paris").await.map(drop)
}

/// Starts Prometheus, and waits until it has scraped every member of `cluster`.
async fn scrape(sites: &NamedSites, cluster: &Cluster) -> Result<Process> {
    let security = cluster.security().context("not secured")?;
    let files = security.issue("prometheus")?;
    let members = (0..cluster.size()).map(|i| cluster.client_address(i));
    let config = json!({
        "global": { "scrape_interval": "1s" },
        "scrape_configs": [{
            "job_name": "etcd",
            "scheme": "https",
            "tls_config": {
                "ca_file": security.ca_file(),
                "cert_file": files.cert,
                "key_file": files.key,
            },
            "static_configs": [{ "targets": members.collect::<Result<Vec<_>>>()? }],
        }],
    });
    std::fs::write(sites.path("prometheus.yml"), config.to_string())?;
    let program = tools::run_script("tests/tools/monitoring/install.sh", &["prometheus"])?;
    let address = format!("127.0.0.1:{}", free_port()?);
    let mut command = Command::new(program);
    command.current_dir(sites.path("")).args([
        "--config.file=prometheus.yml",
        "--storage.tsdb.path=series",
        &format!("--web.listen-address={address}"),
    ]);
    let process = Process::spawn("prometheus", command, &sites.path("prometheus.log"))?;
    let scraping = eventually("Prometheus scrapes every member", PATIENCE, async || {
        let targets = http_get(&address, "/api/v1/targets").await?.body;
        let count = targets.matches(r#""health":"up""#).count();
        ensure!(count == cluster.size(), "{targets}");
        Ok(())
    });
    scraping.await.with_context(|| process.log_excerpt())?;
    Ok(process)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn monitoring_instances_and_expiring_leases_are_not_clients() -> Result<()> {
    on(&[Version::V3_6], async |version| {
        let ca = Arc::new(Authority::new("CA of both sites")?);
        let site = || {
            let members = Cluster::builder(version).members(3);
            members.secured(Login::Certificates).signed_by(&ca)
        };
        let mut sites = NamedSites::configure(clusters(site(), site()).await?, Source::Raft, "")?;
        sites.configure_instance(Source::Raft, "")?;
        let haproxy = sites.protect_paris_behind_haproxy().await?;
        let _prometheus = scrape(&sites, &sites[Paris]).await?;
        sites[Paris].client().await?.lease_grant(10, None).await?;
        sites.report("switch --to berlin").await?;
        haproxy.wait_for(&sites[Berlin]).await?;

        let mut rejoin = sites.subcommand("rejoin paris --yes");
        // The variable also shortens the observation.
        rejoin.env_remove(SMALL_MARGIN[0].0);
        let output = rejoin.capture().await?;
        output.assert_success()?;
        let printed = &output.stderr;
        ensure!(!printed.contains("WARNING"), "{printed}");
        sites.wait_protected(Berlin).await
    })
    .await
}
