//! Tests what a base contains, and what the commands say when they cannot read their input.

use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use etcd_client::{CompactionOptions, DeleteOptions};
use etcd_syncer_harness::program::assert_contains_all;
use etcd_syncer_harness::{
    Archive, Capture as _, Cluster, Terminal, Version, assert_identical, read_keys, tools,
};

const DELETED: &str = "a deleted secret";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_base_is_an_ordinary_snapshot_without_free_pages() -> Result<()> {
    tools::require(&["lz4"])?;
    for version in [Version::V3_4, Version::V3_7] {
        let mut primary = Cluster::builder(version).start().await?;
        let mut client = primary.client().await?;
        for number in 0..20 {
            client.put(format!("old/{number}"), DELETED.repeat(60_000), None).await?;
        }
        client.delete("old/", Some(DeleteOptions::new().with_prefix())).await?;
        let put = client.put("live", "value", None).await?;
        let revision = put.header().context("no header")?.revision();
        client.compact(revision, Some(CompactionOptions::new().with_physical())).await?;
        let expected = read_keys(&client).await?;
        let archive = Archive::in_directory()?;
        drop(archive.attach(&primary, None, &[]).await?);

        let base = archive.files("base")?.pop().context("no base")?;
        let saved = archive.path("base.db");
        ensure!(Command::new("lz4").arg("-qd").args([&base, &saved]).status()?.success());
        let content = std::fs::read(&saved)?;
        ensure!(content.len() < 100_000, "{} bytes", content.len());
        ensure!(!String::from_utf8_lossy(&content).contains(DELETED));
        primary.restore_with(&saved, &[]).await?;
        assert_identical(&expected, &read_keys(&primary.client().await?).await?)?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn history_says_nothing_about_keys_that_it_could_not_read() -> Result<()> {
    let primary = Cluster::builder(Version::V3_6).start().await?;
    primary.client().await?.put("/app/a", "1", None).await?;
    let archive = Archive::in_directory()?;
    drop(archive.attach(&primary, None, &[]).await?);
    let mut history = archive.command(&["history", "--prefix=/app/"]);
    let output = history.env("TMPDIR", archive.path("missing")).capture().await?;
    ensure!(!output.is_success() && output.stdout.is_empty(), "{output:?}");
    assert_contains_all(&output.stderr, &["temporary file"])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_advice_for_an_intact_snapshot_in_another_form_works() -> Result<()> {
    let primary = Cluster::builder(Version::V3_6).start().await?;
    let mut client = primary.client().await?;
    client.put("/app/a", "saved", None).await?;
    let terminal = Terminal::new(primary.binaries()?)?;
    let endpoints = format!("--endpoints={}", primary.endpoints());
    let run = async |line: &str| terminal.run(line, "").await;
    run(&format!("etcdctl {endpoints} snapshot save a.db && base64 a.db > a.txt")).await?;

    let refusal = run("! etcd-syncer show --snapshot=a.txt /app/a 2>&1").await?;
    ensure!(refusal.contains("pipe") && !refusal.contains("download"), "{refusal}");
    client.delete("/app/a", None).await?;
    run(&format!(
        "etcd-syncer undo {endpoints} --snapshot <(base64 -d a.txt) --prefix=/app/ --yes"
    ))
    .await?;
    ensure!(client.get("/app/a", None).await?.count() == 1);

    let refusal =
        run("etcdutl hashkv a.db; ! etcd-syncer show --snapshot=a.db /app/a 2>&1").await?;
    assert_contains_all(&refusal, &["hashkv", "32"])?;
    let shown = run("head -c -32 a.db > b.db && etcd-syncer show --snapshot=b.db /app/a").await?;
    assert_contains_all(&shown, &["saved"])
}
