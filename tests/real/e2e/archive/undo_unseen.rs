//! `undo` where the archived log does not show everything: while a watch records, while the prompt
//! waits, and before an upload.

use anyhow::{Context, Result, ensure};
use etcd_client::{Client, DeleteOptions, PutOptions};
use etcd_syncer::archive::Timestamp;
use serde_json::{Value, json};

use crate::harness::program::assert_contains_all;
use crate::harness::{
    Archive, Cluster, PATIENCE, STREAM, Terminal, Version, eventually, flush_archive, read_keys,
};

async fn put_leased(client: &mut Client, key: &str) -> Result<()> {
    let lease = client.lease_grant(600, None).await?.id();
    client
        .put(key, "node", Some(PutOptions::new().with_lease(lease)))
        .await?;
    Ok(())
}

async fn delete_all(client: &mut Client) -> Result<()> {
    client
        .delete("/app/", Some(DeleteOptions::new().with_prefix()))
        .await?;
    Ok(())
}

/// The keys by their result.
async fn undo(archive: &Archive, primary: &Cluster, args: &[&str]) -> Result<Value> {
    let endpoints = format!("--primary-endpoints={}", primary.endpoints());
    let args = [&["undo", "--prefix=/app/", &endpoints], args].concat();
    Ok(archive.json(&args).await?["keys"].take())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_range_continues_from_a_watch_into_the_log_and_skips_a_possible_lock() -> Result<()> {
    let primary = Cluster::builder(Version::V3_6).start().await?;
    let client = &mut primary.client().await?;
    client.put("/other", "other", None).await?;
    client.put("/app/a", "watched", None).await?;
    put_leased(client, "/app/leader").await?;
    let archive = Archive::in_directory()?;
    let mut syncer = archive.watch(&primary, None).await?;
    delete_all(client).await?;
    // The watch does not show this release.
    client.delete("/app/leader", None).await?;
    archive.wait_for(&primary).await?;
    syncer.kill()?;
    let _syncer = archive.attach(&primary, None, &[]).await?;
    client.put("/app/b", "logged", None).await?;
    delete_all(client).await?;
    archive.wait_for(&primary).await?;

    let keys = undo(&archive, &primary, &["--until-revision=4", "--dry-run"]).await?;
    ensure!(keys["lock"] == json!(["/app/leader"]), "{keys}");
    // Changing the source has left a gap.
    undo(&archive, &primary, &["--deletions=5-7", "--yes", "--force"]).await?;
    let values = read_keys(client)
        .await?
        .1
        .into_values()
        .map(|key| key.value);
    ensure!(values.eq(["watched", "logged", "other"].map(str::as_bytes)));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_release_or_a_deletion_during_the_prompt_is_respected() -> Result<()> {
    let primary = Cluster::builder(Version::V3_6).start().await?;
    let client = &mut primary.client().await?;
    client.put("/app/config", "good", None).await?;
    client.put("/app/token", "good", None).await?;
    put_leased(client, "/app/leader").await?;
    put_leased(client, "/app/member").await?;
    let archive = Archive::in_directory()?;
    let mut syncer = archive.attach(&primary, None, &[]).await?;
    delete_all(client).await?;
    flush_archive(&mut syncer, &primary).await?;

    let command = format!(
        "etcd-syncer undo --deletions=6 --prefix=/app/ --stream={STREAM} --archive={} \
         --primary-endpoints={}",
        archive.url,
        primary.endpoints()
    );
    let terminal = Terminal::new(primary.binaries()?)?;
    let file = |name: &str| terminal.directory().join(name);
    terminal.run("mkfifo typed", "").await?;
    let _undo = terminal.start(&format!("script -qfec '{command}' /dev/null <> typed"))?;
    let shows = async |text: &str| {
        let has_text =
            async || assert_contains_all(&std::fs::read_to_string(file("log"))?, &[text]);
        eventually("undo prints the text", PATIENCE, has_text).await
    };
    shows("Type yes").await?;
    client.put("/app/token", "revoked", None).await?;
    for key in ["/app/token", "/app/leader"] {
        client.delete(key, None).await?;
    }
    flush_archive(&mut syncer, &primary).await?;
    let keys = undo(&archive, &primary, &["--until-revision=5", "--dry-run"]).await?;
    ensure!(keys["lock"] == json!(["/app/leader"]), "{keys}");
    std::fs::write(file("typed"), "yes\n")?;
    shows("Restored").await?;
    let (_, keys) = read_keys(client).await?;
    ensure!(keys.keys().eq([b"/app/config", b"/app/member"]), "{keys:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_time_that_is_not_archived_yet_is_awaited() -> Result<()> {
    let primary = Cluster::builder(Version::V3_6).start().await?;
    let client = &mut primary.client().await?;
    client.put("/app/a", "good", None).await?;
    let archive = Archive::in_directory()?;
    let _syncer = archive.attach(&primary, None, &[]).await?;
    let time = Timestamp::now();
    eventually("the clock advances", PATIENCE, async || {
        ensure!(Timestamp::now() > time);
        Ok(())
    })
    .await?;
    client.put("/app/a", "bad", None).await?;
    let keys = undo(
        &archive,
        &primary,
        &[&format!("--until-time={time}"), "--yes"],
    )
    .await?;
    ensure!(keys["restored"] == json!(["/app/a"]), "{keys}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_former_leader_does_not_return_with_the_configuration() -> Result<()> {
    let primary = Cluster::builder(Version::V3_6).start().await?;
    let client = &mut primary.client().await?;
    // As a pattern, this key would also select the lock.
    client.put("/app/*", "real", None).await?;
    put_leased(client, "/app/leader").await?;
    let archive = Archive::in_directory()?;
    let mut syncer = archive.attach(&primary, None, &[]).await?;
    delete_all(client).await?;
    client.put("/app/*", "default", None).await?;
    let lease = client.lease_grant(600, None).await?.id();
    let leased = PutOptions::new().with_lease(lease);
    client.put("/app/leader", "successor", Some(leased)).await?;
    client.lease_revoke(lease).await?;
    flush_archive(&mut syncer, &primary).await?;

    for extent in ["--until-revision=3", "--changes=4-7"] {
        let keys = undo(&archive, &primary, &[extent, "--dry-run"]).await?;
        ensure!(keys["lock"] == json!(["/app/leader"]), "{extent}: {keys}");
    }
    let endpoints = format!("--primary-endpoints={}", primary.endpoints());
    let shown = archive
        .text(&["history", "--prefix=/app/", &endpoints])
        .await?;
    let command = shown.split('`').find(|part| part.ends_with("--overwrite"));
    Terminal::new(primary.binaries()?)?
        .run(command.context("no command")?, "yes\n")
        .await?;
    let (_, keys) = read_keys(client).await?;
    ensure!(keys.into_values().map(|key| key.value).eq([b"real"]));
    Ok(())
}
