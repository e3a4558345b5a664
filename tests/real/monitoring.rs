//! Tests the files in `deploy/monitoring`: `promtool` must accept the alerts and pass their tests,
//! and each alert needs a test, a runbook and documented metrics.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/monitoring");

/// Locates `promtool`, either on `PATH` or where `tests/setup.sh` unpacks it from Debian's package.
fn promtool() -> Result<PathBuf> {
    let install = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/monitoring/install.sh");
    let found = Command::new(install).output().context("run install.sh")?;
    ensure!(found.status.success(), "no promtool: {found:?}");
    let path = String::from_utf8(found.stdout)?;
    Ok(PathBuf::from(path.trim()))
}

#[test]
fn alerts_fire_when_they_should() -> Result<()> {
    let promtool = promtool()?;
    for arguments in [
        ["check", "rules", "alerts.yaml"],
        ["test", "rules", "alerts_test.yaml"],
    ] {
        let run = Command::new(&promtool)
            .args(arguments)
            .current_dir(FOLDER)
            .output()?;
        let said = String::from_utf8_lossy(&run.stdout).into_owned();
        let complained = String::from_utf8_lossy(&run.stderr);
        ensure!(run.status.success(), "{arguments:?}: {said}{complained}");
    }
    Ok(())
}

/// Returns every value of `key` in a YAML file of rules.
fn values<'a>(rules: &'a str, key: &str) -> Vec<&'a str> {
    let lines = rules
        .lines()
        .map(|line| line.trim_start_matches([' ', '-']));
    let values = lines.filter_map(|line| line.strip_prefix(key)?.strip_prefix(": "));
    values.collect()
}

#[test]
fn prometheus_operator_rule_has_the_same_alerts() -> Result<()> {
    let read = |name: &str| std::fs::read_to_string(Path::new(FOLDER).join(name));
    let alerts = read("alerts.yaml")?;
    let theirs = read("../kubernetes/components/monitoring/prometheus-rule.yaml")?;
    let (_, groups) = alerts.split_once("groups:\n").context("no groups")?;
    let (_, copy) = theirs.split_once("  groups:\n").context("no groups")?;
    let indented = groups.lines().map(|line| match line {
        "" => String::new(),
        _ => format!("  {line}"),
    });
    ensure!(
        copy.lines().eq(indented),
        "prometheus-rule.yaml has other groups"
    );
    Ok(())
}

#[test]
fn each_alert_has_a_test_a_runbook_and_documented_metrics() -> Result<()> {
    let read = |name: &str| std::fs::read_to_string(Path::new(FOLDER).join(name));
    let (alerts, tests) = (read("alerts.yaml")?, read("alerts_test.yaml")?);
    for alert in values(&alerts, "alert") {
        let is_tested = values(&tests, "alertname").contains(&alert);
        ensure!(is_tested, "{alert} has no test");
    }
    let runbooks = values(&alerts, "runbook");
    ensure!(runbooks.len() == values(&alerts, "alert").len());
    for runbook in runbooks {
        read(&format!("../runbooks/{runbook}")).with_context(|| runbook.to_owned())?;
    }
    let guide = read("../../docs/metrics.md")?;
    for text in [&alerts, &read("dashboard.json")?] {
        for (at, _) in text.match_indices("etcd_syncer_") {
            let name = text[at..].split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
            let name = name.into_iter().next().unwrap_or_default();
            let is_listed = ["", "_bucket", "_sum", "_count"].iter().any(|part| {
                let name = name.strip_suffix(part);
                name.is_some_and(|name| guide.contains(&format!("| `{name}` |")))
            });
            ensure!(is_listed, "nothing serves {name}");
        }
    }
    Ok(())
}
