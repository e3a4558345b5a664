//! A real Prometheus scrapes an instance through several incidents. The first row of the dashboard
//! must describe each incident, and a lost primary must page within a minute.

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::Site::{Berlin, Paris};
use etcd_syncer_harness::{
    NamedSites, PATIENCE, Process, Source, Version, clusters, eventually, free_port, http_get,
    repository, tools,
};
use itertools::Itertools as _;
use serde_json::{Value, json};

const DOWN: &str = "Is the primary down?";
const FAILOVER: &str = "Could I fail over?";
const RESTORE: &str = "Could I restore?";
const CLIENTS: &str = "Are clients on the wrong cluster?";

struct Prometheus {
    _process: Process,
    address: String,
    dashboard: Value,
}

impl Prometheus {
    fn start(sites: &NamedSites, scrape_interval: &str) -> Result<Self> {
        let monitoring = repository().join("deploy/monitoring");
        let config = json!({
            "global": {"external_labels": {"etcd_runbooks_url": "https://example.com/runbooks"}},
            "rule_files": [monitoring.join("alerts.yaml")],
            "scrape_configs": [{
                "job_name": "etcd-syncer",
                "scrape_interval": scrape_interval,
                "static_configs": [{"targets": [sites.status_address(0)]}],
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
        let dashboard = std::fs::read(monitoring.join("dashboard.json"))?;
        Ok(Self {
            _process: Process::spawn("prometheus", command, &sites.path("prometheus.log"))?,
            address,
            dashboard: serde_json::from_slice(&dashboard)?,
        })
    }

    async fn get(&self, path: &str) -> Result<Value> {
        let body = http_get(&self.address, path).await?.body;
        serde_json::from_str(&body).context(body)
    }

    /// The text that Grafana shows in the panel of this title, with all streams selected.
    async fn answer(&self, question: &str) -> Result<String> {
        let mut panels = self.dashboard["panels"].as_array().into_iter().flatten();
        let panel = panels.find(|panel| panel["title"] == question && panel["gridPos"]["y"] == 0);
        let panel = panel.context("not in the first row")?;
        let mut query = panel["targets"][0]["expr"].as_str().context("no query")?.to_owned();
        for variable in ["$namespace", "$job", "$stream"] {
            query = query.replace(variable, ".*");
        }
        let encoded = query.bytes().map(|byte| format!("%{byte:02X}")).join("");
        let response = self.get(&format!("/api/v1/query?query={encoded}")).await?;
        let value = response["data"]["result"][0]["value"][1].as_str();
        let value = value.with_context(|| response.to_string())?;
        let mapping = &panel["fieldConfig"]["defaults"]["mappings"][0]["options"][value];
        Ok(mapping["text"].as_str().context("no text")?.to_owned())
    }

    async fn wait_for(&self, expected: &[(&str, &str)]) -> Result<()> {
        eventually("the dashboard has the answers", PATIENCE, async || {
            for (question, expected) in expected {
                let answer = self.answer(question).await?;
                ensure!(answer == *expected, "{question} {answer}, not {expected}");
            }
            Ok(())
        })
        .await
    }

    /// Waits for the alert, which must be the only critical one, and returns its annotations.
    async fn wait_for_page(&self, name: &str) -> Result<Value> {
        eventually(name, PATIENCE, async || {
            let response = self.get("/api/v1/alerts").await?;
            let alerts = response["data"]["alerts"].as_array().into_iter().flatten();
            let pages = alerts.filter(|alert| {
                alert["state"] == "firing" && alert["labels"]["severity"] == "critical"
            });
            let page = pages.exactly_one().ok().with_context(|| response.to_string())?;
            ensure!(page["labels"]["alertname"] == name, "{page}");
            Ok(page["annotations"].clone())
        })
        .await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_dashboard_describes_each_incident() -> Result<()> {
    let store = tempfile::tempdir()?;
    let archive = store.path().join("archive");
    let options = format!("archive: file://{}\nfence-primary: false", archive.display());
    let both = clusters(Version::V3_6, Version::V3_6).await?;
    let mut sites = NamedSites::configure(both, Source::Raft, &options)?;
    sites.protect_paris().await?;
    let prometheus = Prometheus::start(&sites, "1s")?;
    let healthy = [(DOWN, "No"), (FAILOVER, "Yes"), (RESTORE, "Yes"), (CLIENTS, "None seen")];
    prometheus.wait_for(&healthy).await?;

    sites.kill_instance(0);
    let unknown = healthy.map(|(question, _)| (question, "Unknown"));
    prometheus.wait_for(&unknown).await?;

    // Not even root can write below a file.
    let moved = store.path().join("moved");
    std::fs::rename(&archive, &moved)?;
    std::fs::write(&archive, "")?;
    sites.restart_instance(0)?;
    prometheus.wait_for(&[(FAILOVER, "Yes"), (RESTORE, "Not the latest writes")]).await?;
    sites.kill_instance(0);
    std::fs::remove_file(&archive)?;
    std::fs::rename(&moved, &archive)?;
    sites.restart_instance(0)?;
    prometheus.wait_for(&healthy).await?;

    sites[Berlin].kill_all()?;
    prometheus.wait_for(&[(DOWN, "No"), (FAILOVER, "No")]).await?;
    sites[Berlin].restart_all().await?;
    prometheus.wait_for(&healthy).await?;

    sites[Paris].kill_all()?;
    let lost = [(DOWN, "Yes"), (FAILOVER, "Yes, but writes may be lost")];
    prometheus.wait_for(&lost).await?;
    sites.report("failover berlin").await?;
    prometheus.wait_for(&[(DOWN, "No"), (FAILOVER, "No"), (RESTORE, "Yes")]).await?;

    sites[Paris].restart_all().await?;
    prometheus.wait_for(&[(CLIENTS, "Split brain")]).await?;

    sites[Paris].kill_all()?;
    sites[Berlin].kill_all()?;
    prometheus.wait_for(&[(DOWN, "Yes")]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_primary_pages_within_a_minute() -> Result<()> {
    let mut sites = super::configured(Version::V3_6, Source::Raft).await?;
    sites.protect_paris().await?;
    let prometheus = Prometheus::start(&sites, "15s")?;
    prometheus.wait_for(&[(DOWN, "No"), (RESTORE, "No archive is configured")]).await?;
    sites[Paris].kill_all()?;
    let lost = Instant::now();
    let annotations = prometheus.wait_for_page("EtcdSyncerPrimaryDown").await?;
    ensure!(lost.elapsed() < Duration::from_secs(60), "{:?}", lost.elapsed());
    let runbook = &annotations["runbook_url"];
    ensure!(runbook == "https://example.com/runbooks/promote.md", "{runbook}");
    Ok(())
}
