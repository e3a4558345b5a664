//! `history`, `show` and `undo` with the values that a real API server has stored.

use std::os::unix::fs::PermissionsExt as _;

use anyhow::{Context, Result, ensure};
use etcd_client::Client;
use etcd_syncer_harness::program::assert_contains_all;
use etcd_syncer_harness::{
    Archive, Cluster, CommandOutput, Keys, Syncer, Terminal, Version, flush_archive, read_keys,
    repository,
};
use serde_json::{Value, json};

const NAMESPACE: &str = "/registry/namespaces/shop";
const DEPLOYMENT: &str = "/registry/deployments/shop/web";
const POD: &str = "/registry/pods/shop/web-1";
const LEASE: &str = "/registry/leases/shop/leader";
const VOLUME: &str = "/registry/persistentvolumes/data";
const OTHER_VOLUME: &str = "/registry/persistentvolumes/other";

struct Scene {
    syncer: Syncer,
    archive: Archive,
    client: Client,
    primary: Cluster,
    endpoints: String,
}

fn fixture(name: &str) -> Result<Vec<u8>> {
    let path = repository().join(format!("fixtures/kubernetes/{name}.stored"));
    Ok(std::fs::read(path)?)
}

fn object(metadata: &Value) -> String {
    json!({"apiVersion": "v1", "kind": "Any", "metadata": metadata}).to_string()
}

fn marked() -> String {
    object(&json!({"deletionTimestamp": "2026-01-01T00:00:00Z"}))
}

impl Scene {
    async fn start() -> Result<Self> {
        let primary = Cluster::builder(Version::V3_6).start().await?;
        let mut client = primary.client().await?;
        for key in [NAMESPACE, OTHER_VOLUME] {
            client.put(key, object(&json!({})), None).await?;
        }
        for (key, name) in
            [(VOLUME, "volume"), (DEPLOYMENT, "deployment"), (POD, "pod"), (LEASE, "lease")]
        {
            client.put(key, fixture(name)?, None).await?;
        }
        let archive = Archive::in_directory()?;
        Ok(Self {
            syncer: archive.attach(&primary, None, &[]).await?,
            archive,
            client,
            endpoints: format!("--primary-endpoints={}", primary.endpoints()),
            primary,
        })
    }

    async fn run(&self, line: &str) -> Result<CommandOutput> {
        let mut args = Vec::from_iter(line.split(' '));
        args.push(&self.endpoints);
        self.archive.run(&args).await
    }

    async fn text(&self, line: &str) -> Result<String> {
        self.run(line).await?.into_stdout()
    }

    async fn exists(&mut self, key: &str) -> Result<bool> {
        Ok(self.client.get(key, None).await?.count() == 1)
    }

    /// Runs the command that follows `introduction` in the output of `history`.
    async fn follow(&self, shown: &str, introduction: &str) -> Result<String> {
        let (_, rest) = shown.split_once(introduction).context(shown.to_owned())?;
        let start = rest.find("etcd-syncer undo").context(shown.to_owned())?;
        let command = rest[start..].split(['`', '\n']).next().unwrap_or_default();
        Terminal::new(self.primary.binaries()?)?.run(command, "yes\n").await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bad_release_is_readable_and_its_undo_starts_no_replaced_pod() -> Result<()> {
    let mut scene = Scene::start().await?;
    scene.client.put(DEPLOYMENT, fixture("bad-deployment")?, None).await?;
    scene.client.delete(POD, None).await?;
    scene.client.delete(OTHER_VOLUME, None).await?;
    for _ in 0..70 {
        scene.client.put(LEASE, fixture("lease")?, None).await?;
    }
    flush_archive(&mut scene.syncer, &scene.primary).await?;
    let flushed_at = scene.archive.json(&["archive"]).await?["ranges"][0]["until"].take();
    let flushed_at = flushed_at.as_str().context("no range")?;

    let shown = scene.text("history --namespace=shop --show-values").await?;
    assert_contains_all(
        &shown,
        &["-         image: web:good", "+         image: web:bad", "Omitted 71 "],
    )?;
    ensure!(!shown.contains("manage") && !shown.contains("To undo the deletion"), "{shown}");
    assert_contains_all(&scene.text("history --until=1h").await?, &["Listed 0 revisions"])?;
    let yaml = scene.archive.text(&["show", DEPLOYMENT, "--until-revision=7"]).await?;
    assert_contains_all(&yaml, &["kind: Deployment\n", "image: web:good\n"])?;
    let now = format!("--until-time={flushed_at}");
    let yaml = scene.archive.text(&["show", DEPLOYMENT, &now]).await?;
    assert_contains_all(&yaml, &["image: web:bad\n"])?;
    let raw = scene.archive.command(&["show", DEPLOYMENT, "--raw"]).output().await?;
    ensure!(raw.stdout == fixture("bad-deployment")?);
    scene.archive.run(&["show", POD]).await?.assert_error(1, "key-not-found")?;

    let undo = "undo --namespace=shop --until-revision=7 --show-values --yes";
    let before = read_keys(&scene.client).await?;
    let output = scene.run(undo).await?;
    output.assert_code(1)?;
    assert_contains_all(
        &output.stdout,
        &["+         image: web:good", "To change with kubectl: 1 key", "kubectl replace"],
    )?;
    ensure!(read_keys(&scene.client).await? == before);
    scene.run(&format!("{undo} --pattern={POD} --force")).await?.assert_code(1)?;
    ensure!(scene.exists(POD).await?);

    let tenant = "/tenant/namespaces/shop";
    scene.client.put(tenant, object(&json!({})), None).await?;
    let until = format!("--until-revision={}", scene.archive.wait_for(&scene.primary).await?);
    let args = ["undo", "--namespace=shop", &until, &scene.endpoints, "--yes"];
    scene.archive.run(&args).await?.assert_error(1, "namespace-ambiguous")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_printed_commands_reach_beyond_the_selection_and_the_end_of_the_archive() -> Result<()>
{
    let [deleted, stuck] = ["a", "b"].map(|team| format!("/registry/example.com/certs/{team}/www"));
    let mut scene = Scene::start().await?;
    for key in [&deleted, &stuck] {
        scene.client.put(&**key, object(&json!({})), None).await?;
    }
    let (_, mut expected) = read_keys(&scene.client).await?;
    scene.client.put(NAMESPACE, marked(), None).await?;
    scene.client.put(&*stuck, marked(), None).await?;
    for key in [&*deleted, DEPLOYMENT, POD] {
        scene.client.delete(key, None).await?;
    }
    flush_archive(&mut scene.syncer, &scene.primary).await?;
    let shown = scene.text("history --namespace=shop").await?;
    assert_contains_all(&shown, &["LEAVES OUT 2 keys outside the selection"])?;
    scene.follow(&shown, "outside the selection").await?;
    scene.follow(&shown, "To undo the deletion").await?;

    // The deletion has gone further than that command's range.
    scene.client.delete(VOLUME, None).await?;
    scene.follow(&shown, "may have continued").await?;
    expected.remove(POD.as_bytes());
    let (_, found) = read_keys(&scene.client).await?;
    let values = |keys: &Keys| Vec::from_iter(keys.values().map(|key| key.value.clone()));
    ensure!(values(&found) == values(&expected), "{:?}", found.keys());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reset_spares_what_the_cluster_has_done_since_and_lists_new_objects() -> Result<()> {
    let [idle, changed] = ["idle", "changed"].map(|name| format!("/registry/cronjobs/shop/{name}"));
    let quota = "/registry/resourcequotas/shop/new";
    let mut scene = Scene::start().await?;
    for key in [&idle, &changed] {
        scene.client.put(&**key, fixture("cron-job")?, None).await?;
    }
    let (good, _) = read_keys(&scene.client).await?;
    let claim = json!({"claimRef": {"namespace": "other", "name": "data"}});
    let metadata = json!({"uid": "1"});
    let rebound = json!({"apiVersion": "v1", "kind": "Any", "metadata": metadata, "spec": claim});
    for (key, value) in [
        (&*idle, fixture("scheduled-cron-job")?),
        (&changed, fixture("bad-cron-job")?),
        (VOLUME, rebound.to_string().into()),
        (quota, object(&json!({"namespace": "shop"})).into()),
    ] {
        scene.client.put(key, value, None).await?;
    }
    let before = read_keys(&scene.client).await?;
    let output =
        scene.run(&format!("undo --namespace=shop --until-revision={good} --json")).await?;
    output.assert_code(1)?;
    ensure!(read_keys(&scene.client).await? == before);
    let report = output.json()?;
    let keys = &report["keys"];
    ensure!(keys["replace"] == json!([VOLUME, changed]), "{keys}");
    ensure!(keys["created"] == json!([quota]), "{keys}");
    ensure!(keys["unchanged"].as_array().is_some_and(|keys| keys.contains(&json!(idle))), "{keys}");
    let command = report["steps"][0]["command"].as_str().context("no step")?;
    let file = command.strip_prefix("kubectl replace --filename=").context("no file")?;
    ensure!(std::fs::metadata(file)?.permissions().mode() & 0o077 == 0);
    let yaml = std::fs::read_to_string(file)?;
    assert_contains_all(&yaml, &["image: web:good", "lastScheduleTime", "namespace: other"])?;
    assert_contains_all(&scene.text("history --namespace=shpo").await?, &["No selected key"])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_preview_warns_of_an_update_that_encryption_hides() -> Result<()> {
    let secret = "/registry/secrets/shop/password";
    let mut scene = Scene::start().await?;
    for value in ["k8s:enc:old", "k8s:enc:new"] {
        scene.client.put(secret, value, None).await?;
    }
    scene.client.delete(secret, None).await?;
    let (last, _) = read_keys(&scene.client).await?;
    let range = format!("--deletions={}-{last}", last - 1);
    let args = ["undo", "--namespace=shop", &range, &scene.endpoints, "--dry-run"];
    let warnings = scene.archive.run(&args).await?.stderr;
    assert_contains_all(&warnings, &[&format!("start the range at {last}")])?;
    scene.text(&format!("undo --namespace=shop --deletions={last} --yes")).await?;
    ensure!(scene.client.get(secret, None).await?.kvs()[0].value() == b"k8s:enc:new");
    Ok(())
}
