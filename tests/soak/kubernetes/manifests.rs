//! Validates the Kustomize overlays in `deploy/kubernetes/` against a real API server.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::{ApiServer, Cluster, Version};
use serde_json::{Value, json};

const DEPLOY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/kubernetes");
/// Minimal versions of the Prometheus operator's custom resource definitions.
const DEFINITIONS: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/tests/kubernetes/prometheus-operator.yaml");

/// Checks that an object with a pod selector selects etcd-syncer's pods.
fn check_selector(object: &Value) -> Result<()> {
    let own_labels = json!({"app.kubernetes.io/name": "etcd-syncer"});
    let spec = &object["spec"];
    let selector = match object["kind"].as_str() {
        Some("Service") => &spec["selector"],
        Some("NetworkPolicy") => &spec["podSelector"]["matchLabels"],
        Some("StatefulSet") => {
            let labels = &spec["template"]["metadata"]["labels"];
            let mut expected = own_labels.clone();
            expected["etcd-syncer/stream"] = json!("default");
            ensure!(*labels == expected, "{labels}");
            &spec["selector"]["matchLabels"]
        }
        Some("PodDisruptionBudget" | "ServiceMonitor") => &spec["selector"]["matchLabels"],
        _ => return Ok(()),
    };
    ensure!(*selector == own_labels, "{object:#}");
    Ok(())
}

/// Applies the overlay and the monitoring component in a server-side dry run, and returns the
/// objects.
async fn applied(api: &ApiServer, copy: &Path, overlay: &str) -> Result<Vec<Value>> {
    let overlay = copy.join("overlays").join(overlay);
    let file = overlay.join("kustomization.yaml");
    let original = std::fs::read_to_string(&file)?;
    let monitoring = "components:\n  - ../../components/monitoring\n";
    let monitored = if original.contains("\ncomponents:\n") {
        original.replace("components:\n", monitoring)
    } else {
        original + monitoring
    };
    std::fs::write(file, monitored)?;
    let overlay = overlay.display().to_string();
    let strict = ["--dry-run=server", "--validate=strict", "--warnings-as-errors"];
    let apply = [&["apply", "-o", "json", "-k", &overlay], &strict[..]].concat();
    let list: Value = serde_json::from_str(&api.kubectl(&apply).await?)?;
    list["items"].as_array().cloned().context("a list")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_api_server_accepts_the_manifests() -> Result<()> {
    let etcd = Cluster::builder(Version::V3_6).start().await?;
    let etcd = etcd.endpoints();
    let api = ApiServer::start(vec![format!("--etcd-servers={etcd}")]).await?;
    let namespace = format!("{DEPLOY}/overlays/plain/namespace.yaml");
    api.kubectl(&["apply", "-f", DEFINITIONS, "-f", &namespace]).await?;
    let established = ["wait", "--for=condition=Established", "--timeout=60s"];
    let established = [&established[..], &["-f", DEFINITIONS]].concat();
    api.kubectl(&established).await?;

    let directory = tempfile::tempdir()?;
    let copy = directory.path().join("copy");
    let copied = Command::new("cp").arg("-r").args([Path::new(DEPLOY), &copy]).status()?;
    ensure!(copied.success(), "cp -r {DEPLOY}");
    let both = ["ConfigMap", "PodDisruptionBudget", "PrometheusRule", "Service"];
    let both = [&both[..], &["ServiceMonitor", "StatefulSet"]].concat();
    for (overlay, more) in [("plain", &["Namespace", "NetworkPolicy"][..]), ("kubeadm", &[])] {
        let objects = applied(&api, &copy, overlay).await?;
        let kinds: BTreeSet<_> = objects.iter().filter_map(|one| one["kind"].as_str()).collect();
        let expected: BTreeSet<_> = both.iter().chain(more).copied().collect();
        ensure!(kinds == expected, "{overlay}: {kinds:?}");
        objects.iter().try_for_each(check_selector)?;
    }
    Ok(())
}
