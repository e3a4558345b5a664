//! Follows the runbook for deleted keys under a real Kubernetes API server and controller manager,
//! with encrypted Secrets. No container runs: the test acts as the kubelet, and as the operator
//! that removes finalizers.

use std::cell::Cell;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::{
    ApiServer, Archive, Capture as _, Cluster, PATIENCE, Process, Source, Terminal, Version,
    eventually, read_keys,
};
use serde_json::{Value, json};
use tokio::time::sleep;

use etcd_syncer_harness::go_client::install;

const OBSERVED: Duration = Duration::from_secs(60);
const FILES: &str = "tests/soak/undo";

struct Scene {
    api: ApiServer,
    archive: Archive,
    primary: Cluster,
    binaries: PathBuf,
}

impl Scene {
    async fn kubectl(&self, line: &str) -> Result<String> {
        self.api.kubectl(&line.split(' ').collect::<Vec<_>>()).await
    }

    async fn helm(&self, line: &str) -> Result<String> {
        let program = install("tests/kubernetes/tools.sh").await?.join("helm");
        let mut helm = tokio::process::Command::new(program);
        helm.args(line.split(' ')).args(["--namespace=shop", "--kubeconfig"]);
        let output =
            helm.arg(self.api.kubeconfig()?).env("HOME", self.archive.path("")).capture().await?;
        output.into_stdout()
    }

    fn start_controllers(&self) -> Result<Process> {
        let mut manager = Command::new(self.binaries.join("kube-controller-manager"));
        // The node sends no heartbeats.
        manager.args(["--secure-port=0", "--leader-elect=false", "--controllers=*,-nodelifecycle"]);
        manager.arg("--kubeconfig").arg(self.api.kubeconfig()?);
        Process::spawn("kube-controller-manager", manager, &self.archive.path("log"))
    }

    /// Fails unless the pods run. Kubernetes rebuilds those, so they are not part of the result.
    async fn content(&self) -> Result<String> {
        let pods = self.kubectl("-n shop get pods").await?;
        ensure!(pods.matches("Running").count() == 3, "{pods}");
        let kinds = "deploy,configmaps,secrets,pvc,widgets --field-selector=metadata.name!=kube-root-ca.crt";
        let columns = "KIND:.kind,NAME:.metadata.name,UID:.metadata.uid,PHASE:.status.phase,\
                       MARK:.metadata.deletionTimestamp,STATUS:.metadata.labels.status,DATA:.data.a";
        self.kubectl(&format!("-n shop get {kinds} -o=custom-columns={columns}")).await
    }

    async fn create_shop(&self) -> Result<String> {
        self.kubectl(&format!("-n shop create -f {FILES}/shop.yaml")).await?;
        self.helm(&format!("install web {FILES}/chart")).await?;
        let uid = self.kubectl("-n shop get widget owner -o=jsonpath={.metadata.uid}").await?;
        let owner =
            json!({"apiVersion": "example.com/v1", "kind": "Widget", "name": "owner", "uid": uid});
        let patch = json!({"metadata": {"ownerReferences": [owner]}});
        self.kubectl(&format!("-n shop patch secret token --type=merge -p={patch}")).await?;
        eventually("the pods run, and the claim is bound", PATIENCE, async || {
            let content = self.content().await?;
            ensure!(content.contains("Bound"), "{content}");
            Ok(content)
        })
        .await
    }

    /// Also writes to another namespace, and counts those writes.
    async fn act_as_kubelet_and_operator(&self, writes: &Cell<usize>) -> Result<()> {
        loop {
            self.kubectl(&format!("-n default create configmap change-{}", writes.get())).await?;
            writes.update(|count| count + 1);
            let list = self.kubectl("-n shop get pods,secrets,widgets -o=json").await?;
            let list: Value = serde_json::from_str(&list)?;
            sleep(Duration::from_secs(2)).await;
            for object in list["items"].as_array().context("no items")? {
                let is_marked = object["metadata"]["deletionTimestamp"].is_string();
                let kind = object["kind"].as_str().context("no kind")?;
                let name = object["metadata"]["name"].as_str().context("no name")?;
                let action = match (kind, is_marked) {
                    ("Pod", true) => "delete --force --grace-period=0 --ignore-not-found",
                    (_, true) => r#"patch --type=merge -p={"metadata":{"finalizers":null}}"#,
                    _ if object["status"]["phase"] == "Pending" => {
                        r#"patch --subresource=status -p={"status":{"phase":"Running"}}"#
                    }
                    _ => continue,
                };
                self.kubectl(&format!("-n shop {action} {kind} {name}")).await?;
            }
        }
    }

    async fn follow_runbook(&self, controllers: &mut Process, expected: &str) -> Result<()> {
        eventually("the pods are gone", PATIENCE, async || {
            ensure!(self.kubectl("-n shop get pods -o=name").await?.is_empty());
            Ok(())
        })
        .await?;
        let mut client = self.primary.client().await?;
        client.compact(read_keys(&client).await?.0, None).await?;
        controllers.kill()?;
        let args = ["--namespace=shop", "--primary-endpoints", &self.primary.endpoints()];
        let undo = self.archive.suggested_undo(&args).await?;
        let shown = Terminal::new(self.primary.binaries()?)?.run(&undo, "yes\n").await?;
        *controllers = self.start_controllers()?;
        sleep(OBSERVED).await;
        let content = self.content().await?;
        ensure!(content == expected, "{shown}\n{expected}\n{content}");
        ensure!(self.kubectl("get namespace shop -o=jsonpath={.status.phase}").await? == "Active");
        ensure!(controllers.exit_status()?.is_none());
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_helm_release_and_then_its_namespace_come_back() -> Result<()> {
    Box::pin(undo_both(Source::Raft)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn they_also_come_back_from_the_archive_of_a_watch() -> Result<()> {
    Box::pin(undo_both(Source::Watch)).await
}

async fn undo_both(source: Source) -> Result<()> {
    let binaries = install("tests/kubernetes/control-plane.sh").await?;
    let primary = Cluster::builder(Version::V3_6).start().await?;
    let archive = Archive::in_directory()?;
    let _syncer = match source {
        Source::Raft => archive.attach(&primary, None, &[]).await?,
        Source::Watch => archive.watch(&primary, None).await?,
    };
    let flags = vec![
        format!("--etcd-servers={}", primary.endpoints()),
        format!("--encryption-provider-config={FILES}/encryption.yaml"),
        "--storage-media-type=application/vnd.kubernetes.protobuf".to_owned(),
    ];
    let api = ApiServer::start_from(binaries.clone(), flags).await?;
    let scene = Scene { api, archive, primary, binaries };
    scene.kubectl(&format!("create -f {FILES}/cluster.yaml")).await?;
    scene.kubectl("create namespace shop").await?;
    eventually("widgets are served", PATIENCE, async || scene.kubectl("get widgets").await).await?;
    let mut controllers = scene.start_controllers()?;

    let accidents = async {
        let content = scene.create_shop().await?;
        scene.helm("uninstall web").await?;
        scene.follow_runbook(&mut controllers, &content).await?;
        scene.kubectl("delete namespace shop").await?;
        scene.kubectl("-n default delete configmap change-0").await?;
        scene.follow_runbook(&mut controllers, &content).await?;
        scene.helm(&format!("upgrade web {FILES}/chart")).await
    };
    let writes = Cell::new(0);
    tokio::select! {
        done = Box::pin(accidents) => drop(done?),
        failed = scene.act_as_kubelet_and_operator(&writes) => failed?,
    }

    let release = "-n shop get configmap settings -o=jsonpath={.data.release}";
    ensure!(scene.kubectl(release).await? == "2");
    let others = scene.kubectl("-n default get configmaps -o=name").await?;
    let exists = |number| others.contains(&format!("/change-{number}\n"));
    ensure!(writes.get() > 10 && (1..writes.get()).all(exists) && !exists(0), "{others}");
    Ok(())
}
