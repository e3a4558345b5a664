//! An encrypted archive reveals nothing, survives a rotation and a wrong key, and never mixes with a
//! plain one.

use std::fs;
use std::io::{Seek as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::Site::{Berlin, Paris};
use etcd_syncer_harness::program::assert_contains_all;
use etcd_syncer_harness::{
    Archive, Cluster, Login, NEW_KEY, NamedSites, OLD_KEY, PATIENCE, Source, Syncer, Version,
    clusters, command, flush_archive, free_port, read_keys, report, tools, wait_in_sync,
};
use serde_json::Value;

use super::failover::{step, values};

/// Runs a program as a filter.
pub(super) fn tool(program: &str, args: &[&str], input: &[u8]) -> Result<Vec<u8>> {
    let mut file = tempfile::tempfile()?;
    file.write_all(input)?;
    file.rewind()?;
    let output = Command::new(program).args(args).stdin(file).output()?;
    ensure!(output.status.success(), "{program}: {output:?}");
    Ok(output.stdout)
}

pub(super) fn files_below(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            files.extend(files_below(&path)?);
        } else {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}

pub(super) fn contains(bytes: &[u8], text: &str) -> bool {
    bytes.windows(text.len()).any(|window| window == text.as_bytes())
}

/// The secret and the public key of both key files.
fn key_material() -> impl Iterator<Item = &'static str> {
    let words = [OLD_KEY, NEW_KEY].into_iter().flat_map(str::split_whitespace);
    words.filter(|word| word.starts_with("age1") || word.starts_with("AGE-"))
}

fn key_id(key: &str) -> Result<String> {
    let hash = tool("sha256sum", &[], &tool("age-keygen", &["-y"], key.as_bytes())?)?;
    Ok(String::from_utf8(hash[..8].to_vec())?)
}

async fn wait_problem(syncer: &mut Syncer, text: &str) -> Result<Value> {
    let is_reported = |status: &Value| status["archive"]["problem"].to_string().contains(text);
    syncer.wait_status(text, PATIENCE, is_reported).await
}

fn restart(syncer: &mut Syncer, primary: &Cluster, options: &[&str]) -> Result<()> {
    let endpoints = format!("--primary-endpoints={}", primary.endpoints());
    syncer.respawn_with(options.iter().copied().chain([&*endpoints]))
}

async fn try_attach(archive: &Archive, primary: &Cluster, key_file: &str) -> Result<String> {
    let endpoints = format!("--primary-endpoints={}", primary.endpoints());
    let key_file = format!("--archive-key-file={key_file}");
    let own_url = format!("--advertise-peer-url=http://127.0.0.1:{}", free_port()?);
    let args = ["attach", "--dry-run", "--json", "--data-dir=data"];
    let output = archive.run(&[&args[..], &[&endpoints, &key_file, &own_url]].concat()).await?;
    output.assert_failure()?;
    Ok(output.stdout)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_life_cycle_with_a_rotation_leaves_nothing_readable_and_everything_restorable()
-> Result<()> {
    tools::require(&["age", "lz4"])?;
    let secured = |login| Cluster::builder(Version::V3_6).secured(login);
    let both = clusters(secured(Login::Both), secured(Login::ProductionStandby)).await?;
    let archive = Archive::in_directory()?.encrypted()?;
    let options = format!(
        "archive: {}\narchive-key-file: {}\narchive-keep: [daily=1]\nlog-level: debug",
        archive.url, archive.key_file
    );
    let mut sites = NamedSites::configure(both, Source::Raft, &options)?;
    let mut paris = sites[Paris].client().await?;
    paris.put("name-in-a-base", "value-in-a-base", None).await?;
    sites.protect_paris().await?;
    archive.wait_for(&sites[Paris]).await?;
    paris.put("name-in-the-log", "value-in-the-log", None).await?;
    paris.user_add("user-in-the-log", "password", None).await?;
    archive.wait_for(&sites[Paris]).await?;
    let before = read_keys(&paris).await?;

    archive.set_keys(&[NEW_KEY, OLD_KEY])?;
    let ids = [key_id(NEW_KEY)?, key_id(OLD_KEY)?];
    let has_rotated = |status: &Value| status["archive"]["keys"] == serde_json::json!(ids);
    sites.wait_status("the keys are reloaded", has_rotated).await?;
    sites.report("switch --to berlin").await?;
    archive.wait_for(&sites[Berlin]).await?;
    let mut berlin = sites[Berlin].client().await?;
    berlin.put("name-in-a-watch", "value-in-a-watch", None).await?;
    let after = read_keys(&berlin).await?;
    berlin.delete("name-in-the-log", None).await?;
    archive.wait_for(&sites[Berlin]).await?;
    let history = sites.run("history --prefix=name-in-the-log").await?;
    let deletion = format!("--deletions={}", after.0 + 1);
    sites.paste(&history, &["undo", &deletion]).await?;
    ensure!(sites.has(Berlin, "name-in-the-log").await?);
    let listing = archive.json(&["archive", "--verify"]).await?;
    ensure!(
        listing["keys"][0]["key"] == ids[1] && listing["keys"][1]["key"] == ids[0],
        "{listing}"
    );
    ensure!(listing["gaps"][0].is_null(), "{listing}");
    let shown = sites.run("config").await? + &sites.get("/status").await?.concat();
    sites.kill_instance(0);
    let shown = shown + &fs::read_to_string(sites.path("instance-0.log"))?;
    ensure!(key_material().all(|key| !shown.contains(key)));

    // The last text begins every password hash.
    let secrets = [
        "name-in-",
        "value-in-a-base",
        "value-in-the-log",
        "value-in-a-watch",
        "user-in-the-log",
        "$2a$04$",
    ];
    let mut decrypted = Vec::new();
    for file in files_below(&archive.path("store"))? {
        let stored = fs::read(&file)?;
        let visible = [file.as_os_str().as_encoded_bytes(), &stored].concat();
        ensure!(
            !secrets.into_iter().chain(key_material()).any(|text| contains(&visible, text)),
            "{file:?}"
        );
        if !stored.is_empty() {
            ensure!(tool("lz4", &["-d"], &stored).is_err(), "{file:?}");
            let compressed = tool("age", &["-d", "-i", &archive.key_file], &stored)?;
            decrypted.extend(tool("lz4", &["-d"], &compressed)?);
        }
    }
    for text in secrets {
        ensure!(contains(&decrypted, text), "the search would miss {text}");
    }
    for state in [&before, &after] {
        archive.assert_restores(&mut sites[Paris], state).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_or_forgotten_key_changes_nothing_and_leaves_no_gap() -> Result<()> {
    tools::require(&["age", "lz4"])?;
    let primary = Cluster::builder(Version::V3_6).start().await?;
    let archive = Archive::in_directory()?.encrypted()?;
    let mut syncer = archive.attach(&primary, None, &[]).await?;
    flush_archive(&mut syncer, &primary).await?;
    syncer.kill()?;
    let stored = files_below(&archive.path("store"))?;
    let wrong = archive.path("wrong.key").display().to_string();
    fs::write(&wrong, NEW_KEY)?;

    let lacks_key = format!("does not contain key {}", key_id(OLD_KEY)?);
    for (key_file, finding) in [("none", "--archive-key-file is not set"), (&wrong, &lacks_key)] {
        let option = format!("--archive-key-file={key_file}");
        for words in ["archive", "archive --verify", "restore none.db", "history"] {
            let args = Vec::from_iter(words.split(' ').chain([&*option]));
            archive.run(&args).await?.assert_error(1, "archive-key-missing")?;
        }
        assert_contains_all(&try_attach(&archive, &primary, key_file).await?, &[finding])?;
        restart(&mut syncer, &primary, &[&option])?;
        primary.client().await?.put(finding, "", None).await?;
        let status = wait_problem(&mut syncer, finding).await?;
        ensure!(status["archive"]["restorable_until"].is_null(), "{status}");
        let index = primary.status(0).await?.raft_index();
        let has_entry = |status: &Value| status["raft"]["committed"].as_u64() >= Some(index);
        syncer.wait_status("the entry has arrived", PATIENCE, has_entry).await?;
        // A stop tries to upload the spool.
        syncer.terminate()?;
        syncer.wait_exit(PATIENCE).await?;
        ensure!(files_below(&archive.path("store"))? == stored, "{key_file:?}");
    }

    restart(&mut syncer, &primary, &[&format!("--archive-key-file={wrong}")])?;
    wait_problem(&mut syncer, &lacks_key).await?;
    fs::write(&wrong, OLD_KEY)?;
    flush_archive(&mut syncer, &primary).await?;
    let listing = archive.json(&["archive", "--verify"]).await?;
    ensure!(listing["gaps"][0].is_null() && listing["ranges"][0]["bases"] == 1, "{listing}");
    ensure!(archive.listed_revisions().await?.len() == 2);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_for_a_plain_archive_needs_a_new_url() -> Result<()> {
    let primary = Cluster::builder(Version::V3_6).start().await?;
    let archive = Archive::in_directory()?;
    let mut syncer = archive.attach(&primary, None, &[]).await?;
    syncer.kill()?;
    let stored = files_below(&archive.path("store"))?;
    let archive = archive.encrypted()?;
    let checks = try_attach(&archive, &primary, &archive.key_file).await?;
    assert_contains_all(&checks, &["new URL"])?;
    archive.run(&["restore", "none.db"]).await?.assert_error(1, "archive-not-encrypted")?;
    archive.text(&["restore", "plain.db", "--archive-key-file=none"]).await?;

    let [_, key_file] = archive.options();
    restart(&mut syncer, &primary, &[&key_file])?;
    primary.client().await?.put("later", "", None).await?;
    wait_problem(&mut syncer, "new URL").await?;
    syncer.terminate()?;
    syncer.wait_exit(PATIENCE).await?;
    ensure!(files_below(&archive.path("store"))? == stored);

    let new = Archive::in_directory()?.encrypted()?;
    let [url, key_file] = new.options();
    restart(&mut syncer, &primary, &[&url, &key_file])?;
    new.wait_for(&primary).await.map(drop)
}

/// Fails over with this content of the key file, or without the file.
async fn fail_over(keys: Option<&str>, is_set: bool) -> Result<()> {
    let (mut primary, mut standby) = clusters(Version::V3_6, Version::V3_6).await?;
    let archive = Archive::in_directory()?.encrypted()?;
    let mut syncer = archive.attach(&primary, Some(&standby), &[]).await?;
    let mut client = primary.client().await?;
    client.put("early", "", None).await?;
    wait_in_sync(&mut syncer, &primary).await?;
    let (_, early) = read_keys(&client).await?;
    standby.kill(0)?;
    for key in ["a", "b", "c"] {
        client.put(key, "", None).await?;
    }
    archive.wait_for(&primary).await?;
    let (_, all) = read_keys(&client).await?;
    syncer.kill()?;
    primary.kill(0)?;
    standby.restart(0).await?;

    match keys {
        Some(keys) => archive.set_keys(&[keys])?,
        None => fs::remove_file(&archive.key_file)?,
    }
    let [url, key_file] = archive.options();
    let options = Vec::from_iter([&*url].into_iter().chain(is_set.then_some(&*key_file)));
    let preview = command("promote", &standby, &[&options[..], &["--dry-run"]].concat()).await?;
    let preview = preview.printed();
    let report = report("promote", &standby, &[&options[..], &["--yes"]].concat()).await?;
    let (_, found) = read_keys(&standby.client().await?).await?;
    if is_set && keys == Some(OLD_KEY) {
        ensure!(values(found) == values(all) && !preview.contains("LACKS"), "{preview}");
        return Ok(());
    }
    ensure!(values(found) == values(early) && report["missing_at_least"] == 3, "{report}");
    let findings = ["THE STANDBY LACKS 3 ", "--archive-key-file"];
    assert_contains_all(&preview, &findings)?;
    assert_contains_all(step(&report, "archived-writes-missing").context(preview)?, &findings)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_recovers_with_the_key_and_counts_the_loss_with_a_wrong_one() -> Result<()> {
    Box::pin(fail_over(Some(OLD_KEY), true)).await?;
    Box::pin(fail_over(Some(NEW_KEY), true)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_counts_the_loss_without_the_key_file_or_its_option() -> Result<()> {
    Box::pin(fail_over(None, true)).await?;
    Box::pin(fail_over(None, false)).await
}
