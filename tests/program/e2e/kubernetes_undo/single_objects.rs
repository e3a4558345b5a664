//! What `show` and `undo` do for objects that no controller has to act on.

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::program::assert_contains_all;
use serde_json::{Value, json};

use super::control_plane::{ControlPlane, printed_commands};
use super::kubelet::text;
use super::workloads::claim;

const SHOP: &str = "/api/v1/namespaces/shop";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kubectl_applies_the_output_of_show_as_it_is() -> Result<()> {
    let plane = ControlPlane::start().await?;
    let api = &plane.api;
    let service = |name: &str| {
        let spec = json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": 30080}]});
        json!({"metadata": {"name": name}, "spec": spec})
    };
    let data = json!({"Makefile": "\tfirst\n---\nsecond\n", "enabled": "yes", "port": "0x10"});
    api.create("/api/v1/namespaces", &json!({"metadata": {"name": "shop"}})).await?;
    api.create(&format!("{SHOP}/services"), &service("web")).await?;
    let settings = json!({"metadata": {"name": "settings"}, "data": data});
    api.create(&format!("{SHOP}/configmaps"), &settings).await?;
    let spec = json!({"containers": [{"name": "task", "image": "task"}]});
    api.create(&format!("{SHOP}/pods"), &json!({"metadata": {"name": "task"}, "spec": spec}))
        .await?;
    let mut client = plane.etcd.client().await?;
    let secret = "/registry/secrets/shop/password";
    client.put(secret, "k8s:enc:aescbc:v1:key1:ciphertext", None).await?;
    plane.save_snapshot("nightly.db").await?;
    client.delete(secret, None).await?;

    api.delete(&format!("{SHOP}/configmaps/settings"), &Value::Null).await?;
    let elsewhere = ControlPlane::start().await?;
    let nightly = plane.path("nightly.db");
    let script = format!(
        "etcd-syncer show --snapshot {} --namespace shop | kubectl apply --filename -",
        nightly.display()
    );
    for plane in [&plane, &elsewhere] {
        assert_contains_all(&plane.terminal.run(&script, "").await?, &[secret, "key1"])?;
        let settings = plane.api.get(&format!("{SHOP}/configmaps/settings")).await?;
        ensure!(settings.context("no ConfigMap")?["data"] == data);
        ensure!(plane.api.list(&format!("{SHOP}/services")).await?.len() == 1);
    }
    ensure!(elsewhere.api.list(&format!("{SHOP}/pods")).await?.is_empty());

    // The file for kubectl changes only the cluster that `undo` has read.
    for plane in [&plane, &elsewhere] {
        let patch = json!({"metadata": {"labels": {"release": "bad"}}});
        plane.api.patch(&format!("{SHOP}/services/web"), &patch).await?;
    }
    let undo = format!(
        "! etcd-syncer undo --snapshot nightly.db --prefix /registry/services/specs/shop/ \
         --overwrite --primary-endpoints {}",
        plane.etcd.endpoints()
    );
    let shown = plane.terminal.run(&undo, "").await?;
    let [step] = printed_commands(&shown, "kubectl")[..] else {
        anyhow::bail!("not one step: {shown}");
    };
    assert_contains_all(&elsewhere.terminal.run(&format!("! {step}"), "").await?, &["UID"])?;
    plane.terminal.run(step, "").await?;
    let web = api.get(&format!("{SHOP}/services/web")).await?.context("no Service")?;
    ensure!(web["metadata"]["labels"].is_null(), "{web}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_volume_is_written_in_a_way_that_would_delete_its_disk() -> Result<()> {
    let plane = ControlPlane::start().await?;
    let api = &plane.api;
    let claims = format!("{SHOP}/persistentvolumeclaims");
    let volumes = "/api/v1/persistentvolumes";
    let create_claim = async |name: &str| {
        let mut claim = claim();
        claim["metadata"]["name"] = json!(name);
        claim["spec"]["volumeName"] = json!(name);
        api.create(&claims, &claim).await?;
        let claim = api.get(&format!("{claims}/{name}")).await?.context("no claim")?;
        anyhow::Ok(claim["metadata"]["uid"].clone())
    };
    let delete = async |path: String| {
        api.patch(&path, &json!({"metadata": {"finalizers": null}})).await?;
        api.delete(&path, &Value::Null).await
    };
    api.create("/api/v1/namespaces", &json!({"metadata": {"name": "shop"}})).await?;
    for name in ["deleted", "orphaned", "retained"] {
        let spec = json!({
            "accessModes": ["ReadWriteOnce"],
            "capacity": {"storage": "1Gi"},
            "hostPath": {"path": "/unused"},
            "persistentVolumeReclaimPolicy": "Delete",
            "claimRef": {"namespace": "shop", "name": name, "uid": create_claim(name).await?},
        });
        api.create(volumes, &json!({"metadata": {"name": name}, "spec": spec})).await?;
    }
    plane.save_snapshot("nightly.db").await?;
    for name in ["deleted", "orphaned", "retained"] {
        delete(format!("{claims}/{name}")).await?;
    }
    delete(format!("{volumes}/deleted")).await?;
    delete(format!("{volumes}/orphaned")).await?;
    create_claim("orphaned").await?;
    let retain = json!({"spec": {"persistentVolumeReclaimPolicy": "Retain"}});
    api.patch(&format!("{volumes}/retained"), &retain).await?;

    let undo = format!(
        "! etcd-syncer undo --snapshot nightly.db --namespace shop --overwrite --yes --json \
         --primary-endpoints {} > report.json
         etcd-syncer show --snapshot nightly.db --pattern '/registry/persistentvolumes/*' |
         kubectl apply --filename -",
        plane.etcd.endpoints()
    );
    plane.terminal.run(&undo, "").await?;
    let report: Value = serde_json::from_slice(&std::fs::read(plane.path("report.json"))?)?;
    let withheld = [
        "persistentvolumeclaims/shop/deleted",
        "persistentvolumes/deleted",
        "persistentvolumes/orphaned",
    ];
    let withheld = withheld.map(|path| format!("/registry/{path}"));
    ensure!(report["keys"]["withheld"] == json!(withheld), "{report}");
    let volumes = api.list(volumes).await?;
    let policies = volumes.iter().map(|it| text(it, "/spec/persistentVolumeReclaimPolicy"));
    ensure!(policies.eq(["Retain"; 3]), "{volumes:?}");
    Ok(())
}
