//! Finds a deletion with `history`, and reverts it with `undo`.

use anyhow::{Result, ensure};
use etcd_client::{Client, DeleteOptions, PutOptions};
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_harness::program::assert_contains_all;
use etcd_syncer_harness::{
    Archive, Cluster, Login, Terminal, Version, as_strs, clusters, flush_archive, primary_args,
    read_keys, report,
};
use serde_json::json;

async fn create_keys(client: &mut Client) -> Result<()> {
    client.put(b"/app/\x1b`\xff".to_vec(), vec![7; 1_400_000], None).await?;
    for number in 0..150 {
        client.put(format!("/app/{number}"), number.to_string(), None).await?;
    }
    let lease = client.lease_grant(600, None).await?.id();
    client.put("/app/lock", "", Some(PutOptions::new().with_lease(lease))).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_commands_bring_a_deleted_prefix_back() -> Result<()> {
    Box::pin(bring_a_deleted_prefix_back(Version::V3_7)).await
}

pub(in crate::e2e) async fn bring_a_deleted_prefix_back(version: Version) -> Result<()> {
    let primary = Cluster::builder(version).secured(Login::Certificates).start().await?;
    let archive = Archive::in_directory()?;
    let mut client = primary.client().await?;
    let mut syncer = archive.attach(&primary, None, &[]).await?;
    create_keys(&mut client).await?;
    flush_archive(&mut syncer, &primary).await?;
    let ((_, before), time) = (read_keys(&client).await?, Timestamp::now());
    client.delete("/app/", Some(DeleteOptions::new().with_prefix())).await?;
    for key in ["/app/1", "/app/new", "/other"] {
        client.put(key, "later", None).await?;
    }
    flush_archive(&mut syncer, &primary).await?;
    let deleted = read_keys(&client).await?;
    client.compact(deleted.0, None).await?;

    let shown = archive.text(&["history", r"--pattern=/a*\xff"]).await?;
    assert_contains_all(&shown, &[r#"deleted  "/app/\x1b\x60\xff"  by "root""#])?;
    let summary = archive.text(&["history", "--prefix=/a"]).await?;
    assert_contains_all(&summary, &[r#""root"  152   151      "/app/""#])?;
    let login = primary_args(&primary)?;
    let until = format!("--until-time={time}");
    let selected = [as_strs(&login), vec!["--prefix=/app/"]].concat();
    let by_time = [&["undo", &until], &selected[..]].concat();
    let preview = archive.json(&[&by_time[..], &["--dry-run", "--missing-only"]].concat()).await?;
    ensure!(preview["keys"]["kept"] == json!(["/app/1"]), "{preview}");
    let undo = archive.suggested_undo(&selected).await?;
    let terminal = Terminal::new(primary.binaries()?)?;
    ensure!(terminal.run(&undo, "no\n").await.is_err());
    ensure!(read_keys(&client).await? == deleted);

    terminal.run(&undo, "yes\n").await?;
    let overwritten = archive.json(&[&by_time[..], &["--yes"]].concat()).await?;
    ensure!(overwritten["keys"]["restored"] == json!(["/app/1"]));
    let after = read_keys(&client).await?;
    for (key, found) in &after.1 {
        match before.get(key) {
            Some(old) => ensure!((&old.value, old.lease) == (&found.value, found.lease)),
            None => ensure!(*found == deleted.1[key]),
        }
    }
    ensure!(after.1.len() == before.len() + 2);
    archive.text(&by_time).await?;
    ensure!(read_keys(&client).await? == after, "a repeated undo has written");
    flush_archive(&mut syncer, &primary).await?;
    let shown = archive.text(&["history", "--pattern=/a*"]).await?;
    assert_contains_all(&shown, &["was created again"])?;
    ensure!(!shown.contains("To undo the deletion"), "{shown}");
    let mistyped = [&["undo", &until, "--prefix=/ap/"], &as_strs(&login)[..]].concat();
    archive.run(&mistyped).await?.assert_error(1, "nothing-selected")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn undo_writes_only_to_the_current_primary() -> Result<()> {
    let (primary, other) = clusters(Version::V3_6, Version::V3_6).await?;
    primary.client().await?.put("a", "1", None).await?;
    let archive = Archive::in_directory()?;
    let _syncer = archive.attach(&primary, Some(&other), &[]).await?;
    let undo = async |cluster: &Cluster| {
        archive
            .run(&[
                "undo",
                "--prefix=a",
                "--until-revision=2",
                "--yes",
                "--primary-endpoints",
                &cluster.endpoints(),
            ])
            .await
    };
    undo(&other).await?.assert_error(1, "not-the-primary")?;
    report("switch", &other, &["--yes", "--primary-endpoints", &primary.endpoints()]).await?;
    other.client().await?.put("a", "2", None).await?;
    undo(&primary).await?.assert_error(1, "not-the-primary")?;
    undo(&other).await?.assert_success()?;
    ensure!(other.client().await?.get("a", None).await?.kvs()[0].value() == b"1");
    Ok(())
}
