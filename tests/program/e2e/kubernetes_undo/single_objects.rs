//! What `show` and `undo` do for objects that no controller has to act on.

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::program::assert_contains_all;
use serde_json::{Value, json};

use super::control_plane::{ControlPlane, printed_commands};
use super::kubelet::text;
use super::workloads::claim;

const SHOP: &str = "/api/v1/namespaces/shop";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kubectl_reads_the_output_of_show_and_runs_the_advice_for_a_service() -> Result<()> {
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
    let mut client = plane.etcd.client().await?;
    let secret = "/registry/secrets/shop/password";
    client.put(secret, "k8s:enc:aescbc:v1:key1:ciphertext", None).await?;
    plane.save_snapshot("nightly.db").await?;
    client.delete(secret, None).await?;

    let script = "etcd-syncer show --snapshot nightly.db --namespace shop > shop.yaml
                  kubectl label --local --filename shop.yaml read=yes --output json > shop.json";
    assert_contains_all(&plane.terminal.run(script, "").await?, &[secret, "key1"])?;
    let objects = std::fs::read(plane.path("shop.json"))?;
    let objects = serde_json::Deserializer::from_slice(&objects).into_iter::<Value>();
    let objects = objects.collect::<Result<Vec<_>, _>>()?;
    let kinds = Vec::from_iter(objects.iter().map(|object| &object["kind"]));
    ensure!(kinds == ["ConfigMap", "Namespace", "Service"], "{objects:?}");
    ensure!(objects[0]["data"] == data, "{}", objects[0]);

    api.delete(&format!("{SHOP}/services/web"), &Value::Null).await?;
    api.create(&format!("{SHOP}/services"), &service("other")).await?;
    let undo = format!(
        "etcd-syncer undo --snapshot nightly.db --prefix /registry/services/ --primary-endpoints {}",
        plane.etcd.endpoints()
    );
    let shown = plane.terminal.run(&undo, "yes\n").await?;
    let (preview, result) = shown.split_once("Type yes").context(shown.clone())?;
    assert_contains_all(preview, &["shop/web", "30080", "shop/other"])?;
    let [step] = printed_commands(result, "kubectl")[..] else {
        anyhow::bail!("not one step: {result}");
    };
    plane.terminal.run(step, "").await?;
    let services = api.list(&format!("{SHOP}/services")).await?;
    ensure!(services.len() == 1 && services[0]["metadata"]["name"] == "other", "{services:?}");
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
        "etcd-syncer undo --snapshot nightly.db --namespace shop --overwrite --yes --json \
         --primary-endpoints {} > report.json",
        plane.etcd.endpoints()
    );
    plane.terminal.run(&undo, "").await?;
    let report: Value = serde_json::from_slice(&std::fs::read(plane.path("report.json"))?)?;
    ensure!(report["keys"]["unclaimed"] == json!(["/registry/persistentvolumes/orphaned"]));
    let volumes = api.list(volumes).await?;
    let policies = volumes.iter().map(|volume| {
        [text(volume, "/metadata/name"), text(volume, "/spec/persistentVolumeReclaimPolicy")]
    });
    ensure!(policies.eq([["deleted", "Delete"], ["retained", "Retain"]]), "{volumes:?}");
    Ok(())
}
