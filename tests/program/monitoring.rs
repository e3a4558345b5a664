//! Tests the files in `deploy/monitoring`: `promtool` must accept the alerts and pass their tests,
//! each alert needs a test, a runbook and documented metrics, and the dashboard's queries must
//! tell streams apart.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::{CaptureBlocking as _, tools};
use serde_json::{Value, json};

const DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/monitoring");

/// Locates `promtool`, either on `PATH` or where `tests/tools/setup.sh` unpacks it from Debian's package.
fn promtool() -> Result<PathBuf> {
    Ok(tools::run_script("tests/tools/monitoring/install.sh", &[])?.into())
}

fn run_promtool(directory: &Path, arguments: [&str; 3]) -> Result<()> {
    Command::new(promtool()?)
        .args(arguments)
        .current_dir(directory)
        .capture_blocking()?
        .assert_success()
}

#[test]
fn alerts_fire_when_they_should() -> Result<()> {
    run_promtool(Path::new(DIRECTORY), ["check", "rules", "alerts.yaml"])?;
    for tests in ["alerts_test.yaml", "alerts_days_test.yaml"] {
        run_promtool(Path::new(DIRECTORY), ["test", "rules", tests])?;
    }
    Ok(())
}

/// Turns each query of the dashboard into a recording rule named `<panel title>:<refId>`, with all
/// streams selected.
fn dashboard_rules() -> Result<Value> {
    let mut text = std::fs::read_to_string(Path::new(DIRECTORY).join("dashboard.json"))?;
    for variable in ["$namespace", "$job", "$stream"] {
        text = text.replace(variable, ".*");
    }
    let dashboard: Value = serde_json::from_str(&text.replace("$__rate_interval", "5m"))?;
    let mut rules = Vec::new();
    for panel in dashboard["panels"].as_array().context("no panels")? {
        let title = panel["title"].as_str().context("no title")?;
        let title = title.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
        for target in panel["targets"].as_array().context("no targets")? {
            let id = target["refId"].as_str().context("no refId")?;
            rules.push(json!({"record": format!("{title}:{id}"), "expr": target["expr"]}));
        }
    }
    Ok(json!({"groups": [{"name": "dashboard", "rules": rules}]}))
}

#[test]
fn dashboard_shows_the_state_of_each_stream() -> Result<()> {
    let scratch = tempfile::tempdir()?;
    let scratch = scratch.path();
    let tests = include_str!("dashboard_test.yaml");
    std::fs::write(scratch.join("dashboard_test.yaml"), tests)?;
    let rules = dashboard_rules()?.to_string();
    std::fs::write(scratch.join("dashboard.json"), rules)?;
    let alerts = Path::new(DIRECTORY).join("alerts.yaml");
    std::fs::copy(alerts, scratch.join("alerts.yaml"))?;
    run_promtool(scratch, ["test", "rules", "dashboard_test.yaml"])
}

/// Returns every value of `key` in a YAML file of rules.
fn values<'a>(rules: &'a str, key: &str) -> Vec<&'a str> {
    let lines = rules.lines().map(|line| line.trim_start_matches([' ', '-']));
    let values = lines.filter_map(|line| line.strip_prefix(key)?.strip_prefix(": "));
    values.collect()
}

#[test]
fn prometheus_operator_rule_has_the_same_alerts() -> Result<()> {
    let read = |name: &str| std::fs::read_to_string(Path::new(DIRECTORY).join(name));
    let alerts = read("alerts.yaml")?;
    let operator_rule = read("../kubernetes/components/monitoring/prometheus-rule.yaml")?;
    let (_, groups) = alerts.split_once("groups:\n").context("no groups")?;
    let (_, copy) = operator_rule.split_once("  groups:\n").context("no groups")?;
    let indented = groups.lines().map(|line| match line {
        "" => String::new(),
        _ => format!("  {line}"),
    });
    ensure!(copy.lines().eq(indented), "prometheus-rule.yaml has other groups");
    Ok(())
}

#[test]
fn each_alert_has_a_test_a_runbook_and_documented_metrics() -> Result<()> {
    let read = |name: &str| std::fs::read_to_string(Path::new(DIRECTORY).join(name));
    let (alerts, tests) = (read("alerts.yaml")?, read("alerts_test.yaml")?);
    let manual = read("../../docs/guides/monitoring.md")?;
    for alert in values(&alerts, "alert") {
        let is_tested = values(&tests, "alertname").contains(&alert);
        ensure!(is_tested, "{alert} has no test");
        let link = format!("[{}](", alert.trim_start_matches("EtcdSyncer"));
        ensure!(manual.contains(&link), "monitoring.md omits {alert}");
    }
    let runbooks = values(&alerts, "runbook");
    ensure!(runbooks.len() == values(&alerts, "alert").len());
    for runbook in runbooks {
        read(&format!("../runbooks/{runbook}")).with_context(|| runbook.to_owned())?;
    }
    let urls = values(&alerts, "runbook_url");
    ensure!(urls.len() == values(&alerts, "alert").len());
    for url in urls {
        // Another test verifies the manual's links, including their headings.
        let (_, page) = url.rsplit_once("}}/").context("no base URL")?;
        let page = page.trim_end_matches('\'');
        let is_linked = manual.contains(&format!("deploy/runbooks/{page})"));
        ensure!(is_linked || read(&format!("../runbooks/{page}")).is_ok(), "{url}");
    }
    let guide = read("../../docs/reference/metrics.md")?;
    for text in [&alerts, &read("dashboard.json")?] {
        for (at, _) in text.match_indices("etcd_syncer_") {
            let name = text[at..].split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
            let name = name.into_iter().next().unwrap_or_default();
            let is_listed = ["", "_bucket", "_sum", "_count"].iter().any(|part| {
                let name = name.strip_suffix(part);
                name.is_some_and(|name| guide.contains(&format!("| `{name}` |")))
            });
            ensure!(is_listed, "metrics.md omits {name}");
        }
    }
    Ok(())
}
