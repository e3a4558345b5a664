//! Moves a Kubernetes control plane through HAProxy: an API server, two controller managers and two
//! schedulers, all with their default timeouts.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::Site::Paris;
use etcd_syncer_harness::{
    ApiServer, CertificateSpec, Haproxy, NamedSites, Process, Version, eventually,
};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{Move, SOON, TOUR, Writer, perform, tour_length};
use etcd_syncer_harness::go_client::install;

/// Longer than the 15 s lease of a leader election, so that a second leader would have time to
/// appear.
const OBSERVED: Duration = Duration::from_secs(20);

/// An instance of a control plane component. It is the leader from its "acquired lease" log line
/// until it exits.
struct Candidate {
    process: Process,
    _log: tempfile::NamedTempFile,
}

impl Candidate {
    fn start(program: &Path, kubeconfig: &Path) -> Result<Self> {
        let log = tempfile::NamedTempFile::new()?;
        let mut command = Command::new(program);
        command.arg("--secure-port=0");
        command.arg("--kubeconfig").arg(kubeconfig);
        let process = Process::spawn("a candidate", command, log.path())?;
        Ok(Self { process, _log: log })
    }

    fn was_elected(&self) -> Result<bool> {
        let log = self.process.log()?.to_lowercase();
        Ok(log.contains("successfully acquired lease"))
    }
}

/// Runs two instances, and restarts a leader that exits, as a kubelet would. Returns only with an
/// error, such as two leaders at once.
async fn supervise(program: PathBuf, kubeconfig: &Path, exits: &AtomicUsize) -> Result<()> {
    let start = || Candidate::start(&program, kubeconfig);
    let mut candidates = [start()?, start()?];
    loop {
        let mut leaders = 0;
        for candidate in &candidates {
            leaders += usize::from(candidate.was_elected()?);
        }
        for candidate in &mut candidates {
            if candidate.process.exit_status()?.is_some() {
                ensure!(candidate.was_elected()?, "{}", candidate.process.log_excerpt());
                leaders = leaders.saturating_sub(1);
                exits.fetch_add(1, Ordering::Relaxed);
                *candidate = start()?;
            }
        }
        ensure!(leaders < 2, "two leaders of {}", program.display());
        sleep(Duration::from_millis(200)).await;
    }
}

async fn create(api: &ApiServer, object: &Value) -> Result<()> {
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, object.to_string())?;
    let file = format!("--filename={}", file.path().display());
    let args = ["create", "--validate=false", &file];
    api.kubectl(&args).await.map(drop)
}

/// Creates a Deployment, and waits until the controller manager has created its pod and the
/// scheduler has assigned it to a node.
async fn deploy(api: &ApiServer, name: &str) -> Result<()> {
    let labels = json!({"app": name});
    let pod = json!({
        "containers": [{"name": "none", "image": "none"}],
        // The node has no kubelet, so it is never ready.
        "tolerations": [{"operator": "Exists"}],
    });
    let deployment = json!({
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": {"name": name},
        "spec": {
            "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": pod},
        },
    });
    create(api, &deployment).await?;
    let selector = format!("--selector=app={name}");
    let args = ["get", "pods", &selector, "-o=jsonpath={..nodeName}"];
    eventually("one pod is scheduled", SOON, async || {
        let nodes = api.kubectl(&args).await?;
        ensure!(nodes == "node", "pods are on {nodes:?}");
        Ok(())
    })
    .await
}

async fn tour(
    sites: &mut NamedSites,
    haproxy: &Haproxy,
    api: &ApiServer,
    exits: &AtomicUsize,
) -> Result<()> {
    let node = json!({
        "apiVersion": "v1",
        "kind": "Node",
        "metadata": {"name": "node"},
        "status": {"capacity": {"pods": "10"}},
    });
    create(api, &node).await?;
    deploy(api, "before").await?;
    let mut curl = tokio::process::Command::new("curl");
    curl.args(["--max-time", "1"]).args(api.curl_args(
        "/api/v1/namespaces/default/configmaps",
        r#"{"metadata": {"generateName": "write-"}}"#,
    ));
    let writer = Writer::start(curl);
    writer.wait_for_a_write().await?;
    for (step, kind) in TOUR.into_iter().enumerate().take(tour_length()?) {
        let started = Box::pin(perform(sites, haproxy, step)).await?;
        sleep(OBSERVED).await;
        let gap = writer.longest_gap(started).await?;
        deploy(api, &format!("after-{step}")).await?;
        let exits = exits.swap(0, Ordering::Relaxed);
        println!("  Kubernetes: {gap:.1?} without writes; {exits} leaders exited");
        ensure!(exits == 0 || kind == Move::Failover, "an election was lost");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn there_is_one_leader_across_moves() -> Result<()> {
    let binaries = install("tests/kubernetes/control-plane.sh").await?;
    let (mut sites, haproxy) = NamedSites::production(Version::V3_6).await?;
    let security = sites[Paris].security().context("the cluster has no TLS")?;
    let files = security.issue_like(&CertificateSpec::new("root", &[]), "kube-apiserver")?;
    let etcd = vec![
        format!("--etcd-servers={}", haproxy.url()),
        format!("--etcd-cafile={}", security.ca_file()),
        format!("--etcd-certfile={}", files.cert.display()),
        format!("--etcd-keyfile={}", files.key.display()),
    ];
    let api = ApiServer::start_from(binaries.clone(), etcd).await?;
    let kubeconfig = api.kubeconfig()?;
    let exits = AtomicUsize::new(0);
    tokio::select! {
        failed = supervise(binaries.join("kube-controller-manager"), &kubeconfig, &exits) => failed,
        failed = supervise(binaries.join("kube-scheduler"), &kubeconfig, &exits) => failed,
        done = Box::pin(tour(&mut sites, &haproxy, &api, &exits)) => done,
    }
}
