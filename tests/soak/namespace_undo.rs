//! Undoes the deletion of a namespace under a running Kubernetes API server and controller manager.

use std::cell::Cell;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use tokio::time::sleep;

use crate::go_client::install;
use crate::harness::{
    Archive, Cluster, PATIENCE, Process, Terminal, Version, eventually, flush_archive, read_keys,
};
use crate::kubernetes::api_server::ApiServer;

/// Longer than the controllers take to delete a terminating namespace or an orphan.
const OBSERVED: Duration = Duration::from_secs(20);

async fn kubectl(api: &ApiServer, line: &str) -> Result<String> {
    api.kubectl(&line.split(' ').collect::<Vec<_>>()).await
}

/// Identifies owned objects by their owner. The garbage collector remembers deleted owners, and may
/// delete their restored dependents, which the controllers then replace.
async fn content(api: &ApiServer) -> Result<String> {
    let mut content = String::new();
    for (kinds, columns) in [
        (
            "deploy,configmaps,secrets",
            "NAME:.metadata.name,UID:.metadata.uid,DATA:.data",
        ),
        (
            "rs",
            "NAME:.metadata.name,OWNER:.metadata.ownerReferences[0].uid",
        ),
        ("pods", "OWNER:.metadata.ownerReferences[0].name"),
    ] {
        let line = format!("-n shop get {kinds} -o=custom-columns=KIND:.kind,{columns}");
        content += &kubectl(api, &line).await?;
    }
    Ok(content)
}

async fn create_namespaces(api: &ApiServer) -> Result<String> {
    for line in [
        "create namespace shop",
        "create namespace other",
        "-n shop create deployment web --image=none --replicas=2",
        "-n shop create deployment db --image=none",
        "-n shop create configmap settings --from-literal=a=1",
        "-n shop create secret generic token --from-literal=b=2",
        "-n other create configmap unwanted",
    ] {
        kubectl(api, line).await?;
    }
    eventually(
        "the controllers have created their objects",
        PATIENCE,
        async || {
            let content = content(api).await?;
            ensure!(
                content.matches("\nPod ").count() == 3 && content.contains("kube-root-ca.crt"),
                "{content}"
            );
            Ok(content)
        },
    )
    .await
}

async fn keep_changing(api: &ApiServer, count: &Cell<usize>) -> Result<()> {
    loop {
        kubectl(
            api,
            &format!("-n other create configmap change-{}", count.get()),
        )
        .await?;
        count.update(|it| it + 1);
        sleep(Duration::from_millis(300)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_undo_brings_a_namespace_back() -> Result<()> {
    let binaries = install("tests/kubernetes/control-plane.sh").await?;
    let (primary, archive) = (
        Cluster::builder(Version::V3_6).start().await?,
        Archive::in_directory()?,
    );
    let mut syncer = archive.attach(&primary, None, &[]).await?;
    let endpoints = primary.endpoints();
    let api = ApiServer::start_from(
        binaries.clone(),
        vec![format!("--etcd-servers={endpoints}")],
    )
    .await?;
    let mut manager = Command::new(binaries.join("kube-controller-manager"));
    manager
        .args(["--secure-port=0", "--kubeconfig"])
        .arg(api.kubeconfig()?);
    let mut manager = Process::spawn("kube-controller-manager", manager, &archive.path("log"))?;
    let (before, changes) = (create_namespaces(&api).await?, Cell::new(0));

    let accident = async {
        kubectl(&api, "delete namespace shop").await?;
        kubectl(&api, "-n other delete configmap unwanted").await?;
        ensure!(
            content(&api)
                .await?
                .lines()
                .all(|it| it.starts_with("KIND"))
        );
        let mut client = primary.client().await?;
        client.compact(read_keys(&client).await?.0, None).await?;
        flush_archive(&mut syncer, &primary).await?;
        let args = [
            "--pattern=/registry/namespaces/shop",
            "--pattern=/registry/*/shop/*",
            "--primary-endpoints",
            &endpoints,
        ];
        let undo = archive.suggested_undo(&args).await?;
        println!(
            "{}",
            Terminal::new(primary.binaries()?)?
                .run(&undo, "yes\n")
                .await?
        );
        sleep(OBSERVED).await;
        anyhow::Ok(())
    };
    tokio::select! {
        done = Box::pin(accident) => done?,
        failed = keep_changing(&api, &changes) => failed?,
    }

    let after = content(&api).await?;
    ensure!(after == before, "{before}\n{after}");
    ensure!(kubectl(&api, "get namespace shop -o=jsonpath={.status.phase}").await? == "Active");
    let other = kubectl(&api, "-n other get configmaps -o=name").await?;
    let has_all = (0..changes.get()).all(|it| other.contains(&format!("/change-{it}\n")));
    ensure!(
        changes.get() > 10 && has_all && !other.contains("unwanted"),
        "{other}"
    );
    ensure!(manager.exit_status()?.is_none());
    Ok(())
}
