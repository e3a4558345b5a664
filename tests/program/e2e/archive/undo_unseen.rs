//! `undo` where the archived log does not show everything: while a watch records, while the prompt
//! waits, and before an upload.

use anyhow::{Context, Result, ensure};
use etcd_client::{Client, DeleteOptions, PutOptions, Txn, TxnOp};
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_harness::program::assert_contains_all;
use etcd_syncer_harness::{
    Archive, Cluster, PATIENCE, Process, STREAM, Terminal, Version, eventually, flush_archive,
    read_keys,
};
use serde_json::{Value, json};

async fn put_leased(client: &mut Client, key: &str) -> Result<()> {
    let lease = client.lease_grant(600, None).await?.id();
    client.put(key, "node", Some(PutOptions::new().with_lease(lease))).await?;
    Ok(())
}

async fn delete_all(client: &mut Client) -> Result<()> {
    client.delete("/app/", Some(DeleteOptions::new().with_prefix())).await?;
    Ok(())
}

async fn shows(terminal: &Terminal, text: &str) -> Result<()> {
    let log = terminal.directory().join("log");
    let has_text = async || assert_contains_all(&std::fs::read_to_string(&log)?, &[text]);
    eventually("undo prints the text", PATIENCE, has_text).await
}

/// The command reads its confirmation from the file `typed`, and ends if the result is dropped.
async fn undo_until_prompt(
    terminal: &Terminal,
    archive: &Archive,
    primary: &Cluster,
    revision: i64,
) -> Result<Process> {
    let command = format!(
        "etcd-syncer undo --deletions={revision} --prefix=/app/ --stream={STREAM} --archive={} \
         --primary-endpoints={}",
        archive.url,
        primary.endpoints()
    );
    terminal.run("mkfifo typed", "").await?;
    let undo = terminal.start(&format!("script -qfec '{command}' /dev/null <> typed"))?;
    shows(terminal, "Type yes").await?;
    Ok(undo)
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
    let values = read_keys(client).await?.1.into_values().map(|key| key.value);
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
    client.put("/app/retried", "good", None).await?;
    client.put("/app/unwanted", "good", None).await?;
    let archive = Archive::in_directory()?;
    let mut syncer = archive.attach(&primary, None, &[]).await?;
    delete_all(client).await?;
    client.delete("/app/retried", None).await?;
    flush_archive(&mut syncer, &primary).await?;

    let terminal = Terminal::new(primary.binaries()?)?;
    let _undo = undo_until_prompt(&terminal, &archive, &primary, 8).await?;
    // Only the warning has the key in quotes.
    shows(&terminal, r#""/app/retried""#).await?;
    client.delete("/app/unwanted", None).await?;
    client.put("/app/token", "revoked", None).await?;
    client.delete("/app/token", None).await?;
    let release = Txn::new().or_else([TxnOp::delete("/app/leader", None)]);
    client.txn(Txn::new().and_then([TxnOp::txn(release)])).await?;
    flush_archive(&mut syncer, &primary).await?;
    let keys = undo(&archive, &primary, &["--until-revision=7", "--dry-run"]).await?;
    ensure!(keys["lock"] == json!(["/app/leader"]), "{keys}");
    std::fs::write(terminal.directory().join("typed"), "yes\n")?;
    shows(&terminal, "Restored").await?;
    let (_, keys) = read_keys(client).await?;
    let expected = ["/app/config", "/app/member", "/app/retried"].map(str::as_bytes);
    ensure!(keys.keys().map(Vec::as_slice).eq(expected), "{keys:?}");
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
    let keys = undo(&archive, &primary, &[&format!("--until-time={time}"), "--yes"]).await?;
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
    let shown = archive.text(&["history", "--prefix=/app/", &endpoints]).await?;
    let command = shown.split('`').find(|part| part.ends_with("--overwrite"));
    Terminal::new(primary.binaries()?)?.run(command.context("no command")?, "yes\n").await?;
    let (_, keys) = read_keys(client).await?;
    ensure!(keys.into_values().map(|key| key.value).eq([b"real"]));

    client.put("/app/leader", "vacant", None).await?;
    let keys = undo(&archive, &primary, &["--until-revision=3", "--dry-run"]).await?;
    ensure!(keys["lock"] == json!(["/app/leader"]), "{keys}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deletion_after_the_archive_has_stopped_is_not_undone_unasked() -> Result<()> {
    let primary = Cluster::builder(Version::V3_6).start().await?;
    let client = &mut primary.client().await?;
    client.put("/app/token", "good", None).await?;
    let archive = Archive::in_directory()?;
    let mut syncer = archive.watch(&primary, None).await?;
    delete_all(client).await?;
    archive.wait_for(&primary).await?;
    let terminal = Terminal::new(primary.binaries()?)?;
    let _undo = undo_until_prompt(&terminal, &archive, &primary, 3).await?;
    // The cluster has neither a key nor a learner by which to recognise it.
    let preview = std::fs::read_to_string(terminal.directory().join("log"))?;
    ensure!(!preview.contains("descend"), "{preview}");

    syncer.kill()?;
    client.put("/app/token", "revoked", None).await?;
    delete_all(client).await?;
    std::fs::write(terminal.directory().join("typed"), "yes\n")?;
    let endpoints = format!("--primary-endpoints={}", primary.endpoints());
    let scripted = ["undo", "--prefix=/app/", "--deletions=3", "--yes", &endpoints];
    archive.run(&scripted).await?.assert_error(1, "later-changes-unknown")?;
    shows(&terminal, "later-changes-unknown").await?;
    ensure!(read_keys(client).await?.1.is_empty());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repair_that_an_ordinary_snapshot_has_lost_works_again() -> Result<()> {
    let mut primary = Cluster::builder(Version::V3_6).start().await?;
    let client = &mut primary.client().await?;
    for key in ["/app/lost", "/app/revoked"] {
        client.put(key, "good", None).await?;
    }
    let archive = Archive::in_directory()?;
    let mut syncer = archive.attach(&primary, None, &[]).await?;
    delete_all(client).await?;
    client.put("/app/updated", "old", None).await?;
    primary.save(0, &archive.path("plain.db")).await?;
    for key in ["/app/lost", "/app/revoked", "/app/updated"] {
        client.put(key, "good", None).await?;
    }
    flush_archive(&mut syncer, &primary).await?;
    syncer.kill()?;
    primary.restore(&archive.path("plain.db")).await?;
    let mut syncer = archive.attach(&primary, None, &[]).await?;
    flush_archive(&mut syncer, &primary).await?;
    let client = &mut primary.client().await?;
    client.put("/app/revoked", "new", None).await?;
    client.delete("/app/revoked", None).await?;
    flush_archive(&mut syncer, &primary).await?;

    let shown = archive.text(&["history", "--prefix=/app/"]).await?;
    assert_contains_all(&shown, &["(1 still missing)", "dropped updates of 1 key"])?;
    let keys = undo(&archive, &primary, &["--deletions=4", "--yes", "--force"]).await?;
    let expected = json!({"restored": ["/app/lost"], "deleted_later": ["/app/revoked"]});
    ensure!(keys == expected, "{keys}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_object_is_not_restored_without_its_terminating_container() -> Result<()> {
    const OBJECT: &str = "/app/example.com/apps/shop/web";
    const PLAIN: &str = r#"{"apiVersion":"v1","kind":"Any","metadata":{}}"#;
    const MARKED: &str = r#"{"apiVersion":"v1","kind":"Any","metadata":{"deletionTimestamp":"1"}}"#;
    let primary = Cluster::builder(Version::V3_6).start().await?;
    let client = &mut primary.client().await?;
    let archive = Archive::in_directory()?;
    let _syncer = archive.attach(&primary, None, &[]).await?;
    let endpoints = format!("--primary-endpoints={}", primary.endpoints());
    client.put(OBJECT, PLAIN, None).await?;
    for container in [
        "/app/apiextensions.k8s.io/customresourcedefinitions/apps.example.com",
        "/app/namespaces/shop",
    ] {
        client.put(container, PLAIN, None).await?;
        client.put(container, MARKED, None).await?;
        client.delete(OBJECT, None).await?;
        let last = archive.wait_for(&primary).await?;
        let range = format!("--deletions={}-{last}", last - 1);
        let alone = ["undo", "--pattern", OBJECT, &range, &endpoints, "--yes"];
        let withheld = archive.run(&alone).await?;
        withheld.assert_code(1)?;
        assert_contains_all(&withheld.stdout, &["missing or terminating"])?;
        let keys = undo(&archive, &primary, &[&range, "--yes"]).await?;
        ensure!(keys["restored"].as_array().map(Vec::len) == Some(2), "{keys}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kubernetes_objects_return_in_order_and_share_no_revision() -> Result<()> {
    let primary = Cluster::builder(Version::V3_6).start().await?;
    let client = &mut primary.client().await?;
    for (key, value) in [
        ("/app/e", "plain"),
        ("/app/d", "{}"),
        ("/app/c", "k8s\0"),
        ("/app/b", "k8s:enc:secret"),
        ("/app/a", r#"{"apiVersion":"v1"}"#),
    ] {
        client.put(key, value, None).await?;
    }
    let archive = Archive::in_directory()?;
    let mut syncer = archive.attach(&primary, None, &[]).await?;
    delete_all(client).await?;
    flush_archive(&mut syncer, &primary).await?;
    undo(&archive, &primary, &["--deletions=7", "--yes"]).await?;
    let (_, keys) = read_keys(client).await?;
    let revisions = keys.values().map(|key| key.mod_revision);
    ensure!(revisions.eq([11, 10, 9, 8, 8]), "{keys:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dependent_of_a_recreated_owner_is_not_restored_unasked() -> Result<()> {
    const OWNER: &str = "/app/services/shop/db";
    const SECRET: &str = "/app/secrets/shop/password";
    let object = |kind: &str, metadata: Value| {
        json!({"apiVersion": "v1", "kind": kind, "metadata": metadata}).to_string()
    };
    let owner = |uid: &str| object("Service", json!({"name": "db", "uid": uid}));
    let reference = json!({"apiVersion": "v1", "kind": "Service", "name": "db", "uid": "old"});
    let secret = object("Secret", json!({"ownerReferences": [reference]}));
    let primary = Cluster::builder(Version::V3_6).start().await?;
    let client = &mut primary.client().await?;
    client.put(OWNER, owner("old"), None).await?;
    client.put(SECRET, secret, None).await?;
    let archive = Archive::in_directory()?;
    let mut syncer = archive.attach(&primary, None, &[]).await?;
    delete_all(client).await?;
    client.put(OWNER, owner("new"), None).await?;
    flush_archive(&mut syncer, &primary).await?;

    let endpoints = format!("--primary-endpoints={}", primary.endpoints());
    for prefix in ["--prefix=/app/", "--prefix=/app/secrets/"] {
        let args = ["undo", prefix, "--deletions=4", "--overwrite", "--force", "--yes", "--json"];
        let output = archive.run(&[&args[..], &[&endpoints]].concat()).await?;
        output.assert_code(1)?;
        ensure!(output.json()?["keys"]["withheld"] == json!([SECRET]), "{output:?}");
    }
    let named = ["--deletions=4", "--yes", "--force", "--pattern", SECRET];
    let keys = undo(&archive, &primary, &named).await?;
    ensure!(keys == json!({"restored": [SECRET], "unchanged": [OWNER]}), "{keys}");
    let restored = client.get(SECRET, None).await?;
    ensure!(!restored.kvs()[0].value_str()?.contains("ownerReferences"), "{restored:?}");

    // Without the new owner, the old one returns too.
    delete_all(client).await?;
    let keys = undo(&archive, &primary, &["--deletions=4", "--yes", "--overwrite"]).await?;
    ensure!(keys == json!({"restored": [OWNER, SECRET]}), "{keys}");
    Ok(())
}
