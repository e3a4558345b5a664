//! `undo` and `show` read a file from `etcdctl snapshot save`, without an instance or an archive.

use anyhow::{Result, ensure};
use etcd_client::DeleteOptions;
use etcd_syncer_harness::program::{self, assert_contains_all};
use etcd_syncer_harness::{Cluster, CommandOutput, Version, read_keys};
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
        let file = directory.path().join("saved.db").display().to_string();
        primary.etcdctl(&["snapshot", "save", &file]).await?;
        let prefix = DeleteOptions::new().with_prefix();
        client.delete("/app/", Some(prefix)).await?;
        client.delete("/deleted", None).await?;
        for key in ["/app/new", "/app/rewritten", "/changed"] {
            client.put(key, "later", None).await?;
        }
        Ok(Self { primary, directory })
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
