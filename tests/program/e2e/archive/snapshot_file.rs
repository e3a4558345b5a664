//! `history`, `show` and `undo` read a file from `etcdctl snapshot save`, without an instance or an
//! archive.

use anyhow::{Context, Result, ensure};
use etcd_client::DeleteOptions;
use etcd_syncer_harness::program::{self, assert_contains_all};
use etcd_syncer_harness::{Cluster, CommandOutput, Terminal, Version, read_keys};
use itertools::Itertools as _;
use serde_json::json;
use tempfile::TempDir;

const UNDO: &str = "undo --snapshot=saved.db --prefix=/app/ --yes";

struct Scene {
    primary: Cluster,
    directory: TempDir,
}

impl Scene {
    /// Saves a snapshot, and then deletes the prefix and changes other keys.
    async fn after_accident(version: Version) -> Result<Self> {
        let primary = Cluster::builder(version).start().await?;
        let directory = tempfile::tempdir()?;
        let mut client = primary.client().await?;
        for key in ["/app/a", "/app/b", "/app/rewritten", "/changed", "/deleted", "/same"] {
            client.put(key, "saved\x1b", None).await?;
        }
        let scene = Self { primary, directory };
        scene.save("saved.db").await?;
        let prefix = DeleteOptions::new().with_prefix();
        client.delete("/app/", Some(prefix)).await?;
        client.delete("/deleted", None).await?;
        for key in ["/app/new", "/app/rewritten", "/changed"] {
            client.put(key, "later", None).await?;
        }
        Ok(scene)
    }

    async fn save(&self, name: &str) -> Result<()> {
        let file = self.directory.path().join(name).display().to_string();
        self.primary.etcdctl(&["snapshot", "save", &file]).await.map(drop)
    }

    async fn run(&self, line: &str) -> Result<CommandOutput> {
        let args = Vec::from_iter(line.split(' '));
        program::run(self.directory.path(), &args, &[]).await
    }

    async fn run_on(&self, cluster: &Cluster, line: &str) -> Result<CommandOutput> {
        self.run(&format!("{line} --primary-endpoints={}", cluster.endpoints())).await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_command_brings_a_prefix_back_and_changes_no_other_key() -> Result<()> {
    for version in [Version::V3_4, Version::V3_5, Version::V3_6, Version::V3_7] {
        let scene = Scene::after_accident(version).await?;
        let client = scene.primary.client().await?;
        let (_, before) = read_keys(&client).await?;
        let output = scene.run_on(&scene.primary, UNDO).await?;
        ensure!(output.is_success(), "{version:?}: {output:?}");
        let warnings = output.stderr;
        ensure!(!warnings.contains("another cluster"), "{warnings}");
        let (_, mut after) = read_keys(&client).await?;
        for key in ["/app/a", "/app/b"] {
            let restored = after.remove(key.as_bytes());
            ensure!(restored.is_some_and(|key| key.value == b"saved\x1b"), "{key}");
        }
        ensure!(after == before, "{version:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_file_writes_nothing_and_another_cluster_is_noticed() -> Result<()> {
    let scene = Scene::after_accident(Version::V3_6).await?;
    let client = scene.primary.client().await?;
    let before = read_keys(&client).await?;
    let path = scene.directory.path().join("saved.db");
    let intact = std::fs::read(&path)?;
    let mut flipped = intact.clone();
    flipped[intact.len() / 2] ^= 1;
    let gzip = std::process::Command::new("gzip").arg("-c").arg(&path).output()?;
    for (content, id, reason) in [
        (&intact[..intact.len() - 1], "snapshot-unusable", "truncated"),
        (&intact[..8192], "snapshot-unusable", "truncated"),
        (&flipped, "snapshot-unusable", "hash"),
        (&gzip.stdout[..gzip.stdout.len() - 1], "snapshot-unpacking-failed", "truncated"),
    ] {
        std::fs::write(&path, content)?;
        let output = scene.run_on(&scene.primary, UNDO).await?;
        output.assert_error(1, id)?;
        assert_contains_all(&output.stderr, &["saved.db", reason])?;
    }
    ensure!(read_keys(&client).await? == before);
    std::fs::write(&path, intact)?;

    let overwrite = format!("{UNDO} --overwrite");
    let other = Cluster::builder(Version::V3_6).start().await?;
    other.client().await?.put("/app/a", "own", None).await?;
    scene.run_on(&other, &overwrite).await?.assert_error(1, "unrelated-cluster")?;
    let preview = scene.run_on(&other, &format!("{UNDO} --dry-run")).await?;
    assert_contains_all(&preview.stderr, &["another cluster"])?;
    scene.run_on(&scene.primary, &overwrite).await?.assert_success()?;
    let (_, keys) = read_keys(&client).await?;
    ensure!(keys[&b"/app/rewritten"[..]].value == b"saved\x1b");

    let show = "show --snapshot=saved.db /changed";
    ensure!(scene.run(show).await?.stdout == "saved\\u{1b}\n");
    ensure!(scene.run(&format!("{show} --raw")).await?.stdout == "saved\x1b");
    let absent = scene.run("show --snapshot=saved.db /app/").await?;
    absent.assert_error(1, "key-not-found")?;
    assert_contains_all(&absent.stderr, &["/app/rewritten"])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_commands_bring_a_prefix_back_without_any_backup() -> Result<()> {
    for version in Version::ALL {
        let scene = Scene::after_accident(version).await?;
        let client = scene.primary.client().await?;
        let (_, before) = read_keys(&client).await?;
        let terminal = Terminal::new(scene.primary.binaries()?)?;
        let endpoints = scene.primary.endpoints();
        let script = format!(
            "etcdctl --endpoints={endpoints} snapshot save now.db
             etcd-syncer history --snapshot now.db --prefix /app/ --primary-endpoints {endpoints}"
        );
        let history = terminal.run(&script, "").await?;
        assert_contains_all(&history, &["revision 8  deleted  \"/app/a\"", "no times"])?;
        let advised = "etcd-syncer undo --snapshot now.db --prefix /app/ --primary-endpoints";
        let useless = terminal.run(&format!("! {advised} {endpoints}"), "").await?;
        assert_contains_all(&useless, &["nothing-selected", "etcd-syncer history"])?;
        terminal.paste(&history, &["undo", "--until-revision=7"]).await?;
        let (_, mut after) = read_keys(&client).await?;
        for key in ["/app/a", "/app/b"] {
            let restored = after.remove(key.as_bytes());
            ensure!(restored.is_some_and(|key| key.value == b"saved\x1b"), "{version:?}: {key}");
        }
        ensure!(after == before, "{version:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_has_each_revision_since_the_compaction_and_no_earlier_one() -> Result<()> {
    let scene = Scene::after_accident(Version::V3_6).await?;
    let mut client = scene.primary.client().await?;
    client.compact(9, Some(etcd_client::CompactionOptions::new().with_physical())).await?;
    scene.save("now.db").await?;

    let history = scene.run("history --snapshot=now.db").await?.into_stdout()?;
    assert_contains_all(&history, &["COMPACTED", "revision 9", "/changed"])?;
    ensure!(!history.contains("/app/a"), "{history}");
    let changes = scene.run("history --snapshot=now.db --json").await?.into_stdout()?;
    let first: serde_json::Value = changes.lines().next().context("no change")?.parse()?;
    ensure!(first["revision"] == 10 && first["time"].is_null(), "{first}");
    let show = "show --snapshot=now.db /changed --raw";
    ensure!(scene.run(&format!("{show} --until-revision=9")).await?.stdout == "saved\x1b");
    ensure!(scene.run(show).await?.stdout == "later");

    let (revision, _) = read_keys(&client).await?;
    let undo = "undo --snapshot=now.db --prefix=/ --yes";
    for option in ["--deletions=8", "--deletions=9", "--until-revision=8"] {
        let output = scene.run_on(&scene.primary, &format!("{undo} {option}")).await?;
        output.assert_error(1, "not-restorable")?;
    }
    scene.run_on(&scene.primary, &format!("{undo} --until-time=1h")).await?.assert_code(64)?;
    ensure!(read_keys(&client).await?.0 == revision);
    scene.run_on(&scene.primary, &format!("{undo} --changes=12")).await?.assert_success()?;
    let (_, keys) = read_keys(&client).await?;
    let changed = keys.iter().filter(|(_, key)| key.mod_revision > revision);
    ensure!(changed.map(|(_, key)| &key.value).eq([b"saved\x1b"]), "{keys:?}");
    Ok(())
}

fn object(uid: &str, metadata: serde_json::Value) -> String {
    let mut object = json!({"apiVersion": "v1", "kind": "Any", "metadata": metadata});
    object["metadata"]["uid"] = json!(uid);
    object.to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_object_gets_its_own_revision_after_its_namespace_and_its_owner() -> Result<()> {
    let scene = Scene::after_accident(Version::V3_6).await?;
    let mut client = scene.primary.client().await?;
    let owned = |number: usize| format!("/registry/configmaps/shop/{number}");
    let owner = |number: usize| format!("/registry/deployments/shop/{number}");
    let namespace = "/registry/namespaces/shop";
    for number in 0..100 {
        let uid = format!("owner-{number}");
        let reference = json!({"apiVersion": "v1", "kind": "Any", "name": "a", "uid": uid});
        let metadata = json!({"namespace": "shop", "ownerReferences": [reference]});
        client.put(owned(number), object(&format!("owned-{number}"), metadata), None).await?;
        client.put(owner(number), object(&uid, json!({"namespace": "shop"})), None).await?;
    }
    client.put(namespace, object("shop", json!({})), None).await?;
    scene.save("saved.db").await?;
    client.delete("/registry/", Some(DeleteOptions::new().with_prefix())).await?;

    let undo = "undo --snapshot=saved.db --namespace=shop --yes";
    scene.run_on(&scene.primary, undo).await?.assert_success()?;
    let (_, mut keys) = read_keys(&client).await?;
    keys.retain(|key, _| key.starts_with(b"/registry/"));
    ensure!(keys.len() == 201 && keys.values().map(|key| key.mod_revision).all_unique());
    let revision = |key: &str| keys[key.as_bytes()].mod_revision;
    for number in 0..100 {
        let order = [namespace, &owner(number), &owned(number)].map(revision);
        ensure!(order.is_sorted(), "{number}: {order:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn undo_includes_a_releases_other_objects_and_refuses_an_unused_encryption_key() -> Result<()>
{
    let scene = Scene::after_accident(Version::V3_6).await?;
    let mut client = scene.primary.client().await?;
    let role = "/registry/clusterroles/web";
    let annotations = json!({"meta.helm.sh/release-namespace": "shop"});
    let record = "/registry/secrets/shop/sh.helm.release.v1.web.v1";
    client.put("/registry/namespaces/shop", object("shop", json!({})), None).await?;
    client.put(role, object("role", json!({"annotations": annotations})), None).await?;
    client.put(record, "k8s:enc:aescbc:v1:old:x", None).await?;
    scene.save("saved.db").await?;
    client.delete("/registry/", Some(DeleteOptions::new().with_prefix())).await?;
    let other = "/registry/secrets/default/other";
    let undo = "undo --snapshot=saved.db --namespace=shop";

    client.put(other, "k8s:enc:aescbc:v1:old:y", None).await?;
    let preview = scene.run_on(&scene.primary, &format!("{undo} --dry-run")).await?;
    preview.assert_success()?;
    ensure!(!preview.stderr.contains("encryption key"), "{preview:?}");
    assert_contains_all(&preview.stdout, &[role])?;

    client.put(other, "k8s:enc:aescbc:v1:new:y", None).await?;
    let before = read_keys(&client).await?;
    let undo = format!("{undo} --yes");
    scene.run_on(&scene.primary, &undo).await?.assert_error(1, "encryption-key-unused")?;
    ensure!(read_keys(&client).await? == before);
    scene.run_on(&scene.primary, &format!("{undo} --force")).await?.assert_success()?;
    let (_, keys) = read_keys(&client).await?;
    ensure!([role, record].iter().all(|key| keys.contains_key(key.as_bytes())), "{keys:?}");

    // A rebuilt cluster may have another key under the same name.
    let rebuilt = Cluster::builder(Version::V3_6).start().await?;
    rebuilt.client().await?.put(other, "k8s:enc:aescbc:v1:old:z", None).await?;
    scene.run_on(&rebuilt, &undo).await?.assert_error(1, "unrelated-cluster")?;
    scene.run_on(&rebuilt, &format!("{undo} --force")).await?.assert_success()?;
    Ok(())
}

impl Scene {
    /// Takes a snapshot, and returns the output of `history` for this selection.
    async fn history_of_now(&self, selection: &str) -> Result<String> {
        self.save("now.db").await?;
        let file = self.directory.path().join("now.db");
        let history = format!("history --snapshot={} {selection}", file.display());
        self.run_on(&self.primary, &history).await?.into_stdout()
    }

    async fn paste(&self, printed: &str, word: &str) -> Result<String> {
        Terminal::new(self.primary.binaries()?)?.paste(printed, &["undo", word]).await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_times_no_earlier_update_of_a_secret_counts_as_its_deletion() -> Result<()> {
    let scene = Scene::after_accident(Version::V3_6).await?;
    let mut client = scene.primary.client().await?;
    let namespace = "/registry/namespaces/shop";
    let secret = "/registry/secrets/shop/password";
    let revoked = "/registry/rolebindings/shop/intern";
    let rotated = "k8s:enc:aescbc:v1:key:new";
    client.put(namespace, object("shop", json!({})), None).await?;
    client.put(secret, "k8s:enc:aescbc:v1:key:old", None).await?;
    client.put(revoked, object("intern", json!({"namespace": "shop"})), None).await?;
    client.put(secret, rotated, None).await?;
    client.delete(revoked, None).await?;
    let marked = object("shop", json!({"deletionTimestamp": "2026-01-01T00:00:00Z"}));
    client.put(namespace, marked, None).await?;
    let (mark, _) = read_keys(&client).await?;
    client.delete(secret, None).await?;
    client.delete(namespace, None).await?;

    let history = scene.history_of_now("--namespace=shop").await?;
    scene.paste(&history, &format!("--until-revision={}", mark - 1)).await?;
    let (_, keys) = read_keys(&client).await?;
    ensure!(keys[secret.as_bytes()].value == rotated.as_bytes(), "{history}");
    ensure!(!keys.contains_key(revoked.as_bytes()), "{history}");

    // The operator may also decide that both deletions were one accident.
    assert_contains_all(&history, &["LEAVES OUT 1 missing key", &format!("\n{} ", mark - 2)])?;
    let [last, first] = [1, 2].map(|back| format!("--until-revision={}", mark - back));
    scene.paste(&history.replace(&last, &first), &first).await?;
    ensure!(read_keys(&client).await?.1.contains_key(revoked.as_bytes()));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_command_starts_at_the_last_deletion_and_a_reset_lists_the_new_objects() -> Result<()> {
    let scene = Scene::after_accident(Version::V3_6).await?;
    let mut client = scene.primary.client().await?;
    let old = "/registry/configmaps/shop/settings";
    let new = "/registry/networkpolicies/shop/deny";
    client.put(old, object("settings", json!({"namespace": "shop"})), None).await?;
    let (good, _) = read_keys(&client).await?;
    let quiet = scene.history_of_now("--namespace=shop").await?;
    client.delete(old, None).await?;
    scene.paste(&quiet, &format!("--until-revision={good}")).await?;
    for number in 0..10 {
        let key = format!("/registry/configmaps/shop/job-{number}");
        client.put(&*key, object("job", json!({"namespace": "shop"})), None).await?;
        client.delete(key, None).await?;
    }
    client.put(new, object("deny", json!({"namespace": "shop"})), None).await?;
    ensure!(client.delete(old, None).await?.deleted() == 1);
    let (last, _) = read_keys(&client).await?;

    let history = scene.history_of_now("--namespace=shop").await?;
    assert_contains_all(&history, &[&format!("undo --until-revision={} ", last - 1)])?;
    let reset = format!("undo --snapshot=now.db --namespace=shop --until-revision={good} --json");
    let preview =
        scene.run_on(&scene.primary, &format!("{reset} --overwrite --dry-run")).await?.json()?;
    ensure!(preview["keys"] == json!({"missing": [old], "created": [new]}), "{preview}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_from_the_middle_of_a_deletion_restores_everything_or_fails() -> Result<()> {
    let scene = Scene::after_accident(Version::V3_6).await?;
    let mut client = scene.primary.client().await?;
    let namespace = "/registry/namespaces/shop";
    let settings = "/registry/configmaps/shop/settings";
    client.put(namespace, object("shop", json!({})), None).await?;
    client.put(settings, object("settings", json!({"namespace": "shop"})), None).await?;
    let marked = object("shop", json!({"deletionTimestamp": "2026-01-01T00:00:00Z"}));
    client.put(namespace, marked, None).await?;
    let (mark, _) = read_keys(&client).await?;
    let history = scene.history_of_now("--namespace=shop").await?;
    client.delete("/registry/", Some(DeleteOptions::new().with_prefix())).await?;

    let before = read_keys(&client).await?;
    let undo = "undo --snapshot=now.db --namespace=shop --yes";
    let of_range = scene.run_on(&scene.primary, &format!("{undo} --deletions={mark}")).await?;
    of_range.assert_error(1, "not-restorable")?;
    scene.run_on(&scene.primary, undo).await?.assert_code(1)?;
    ensure!(read_keys(&client).await? == before);

    // The objects return into a namespace that the operator has created again.
    client.put(namespace, object("new", json!({})), None).await?;
    scene.run_on(&scene.primary, undo).await?.assert_success()?;
    ensure!(
        client.delete("/registry/", Some(DeleteOptions::new().with_prefix())).await?.deleted() == 2
    );

    scene.paste(&history, &format!("--until-revision={}", mark - 1)).await?;
    ensure!(read_keys(&client).await?.1.len() == before.1.len() + 2);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_table_of_deletions_counts_every_key_and_starts_with_the_first() -> Result<()> {
    let scene = Scene::after_accident(Version::V3_6).await?;
    let mut client = scene.primary.client().await?;
    let keys = ('a'..='z').map(|kind| format!("/many/{kind}/web")).collect_vec();
    for key in &keys {
        client.put(&**key, "good", None).await?;
    }
    let (good, _) = read_keys(&client).await?;
    for key in &keys {
        client.delete(&**key, None).await?;
    }
    let history = scene.history_of_now("--prefix=/many/").await?;
    let rows = history.lines().skip_while(|line| !line.starts_with("--until-revision")).skip(1);
    let rows = rows
        .take_while(|line| !line.is_empty())
        .map(|row| row.split_whitespace().take(2).map(str::parse).collect::<Result<Vec<i64>, _>>());
    let rows: Vec<_> = rows.try_collect()?;
    ensure!(rows[0][0] == good && rows.iter().map(|row| row[1]).sum::<i64>() == 26, "{history}");
    Ok(())
}
