//! With default settings, no value and no password reaches a bucket or another local user.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::Site::{Berlin, Paris};
use etcd_syncer_harness::{
    Archive, Capture as _, Cluster, NamedSites, S3, Source, Version, clusters, flush_archive, on,
    report, tools, wait_in_sync,
};
use rustix::fs::Mode;
use tokio::process::Command;

use super::encryption::{contains, files_below, tool};

const VALUE: &str = "planted-value";
const PASSWORD: &str = "planted-password";

fn mode(path: &Path) -> Result<u32> {
    Ok(path.metadata()?.permissions().mode() & 0o777)
}

/// Fails if others can read a file with a secret. Returns the number of private files with one.
fn count_private_copies(directory: &Path) -> Result<usize> {
    let mut copies = 0;
    for file in files_below(directory)? {
        // A running instance may have removed the file.
        let (Ok(mode), Ok(content)) = (mode(&file), fs::read(&file)) else { continue };
        let has_secret = contains(&content, VALUE) || contains(&content, PASSWORD);
        ensure!(!has_secret || mode & 0o077 == 0, "{file:?} has mode {mode:o}");
        copies += usize::from(has_secret);
    }
    Ok(copies)
}

/// Stops a drill while its copy is running, and connects to both ports without a certificate.
async fn assert_drill_is_private(sites: &NamedSites) -> Result<()> {
    let programs = sites[Berlin].binaries()?.etcd.parent().context("no directory")?;
    let directory = sites.path("drill");
    fs::create_dir(&directory)?;
    let words = format!("drill --dir=drill --etcd-dir={}", programs.display());
    let drill = sites.run_until_step(&words, "standby-copied").await?;
    let copy = directory.read_dir()?.next().context("no copy")??.path();
    ensure!(mode(&copy)? == 0o700 && contains(&fs::read(copy.join("snapshot.db"))?, VALUE));
    for file in files_below(&copy)? {
        ensure!(mode(&file)? == 0o600, "{file:?}");
    }
    let log = fs::read_to_string(copy.join("etcd.log"))?;
    let addresses = log.split("://127.0.0.1:").skip(1);
    let ports = addresses.filter_map(|rest| rest.split(|c: char| !c.is_ascii_digit()).next());
    let mut admitted = 0;
    for port in std::collections::BTreeSet::from_iter(ports) {
        let connects = async |scheme: &str, flags: &[&str]| {
            let mut curl = Command::new("curl");
            curl.args(["--fail", "--http1.1", "--insecure", "--noproxy", "*", "--max-time", "5"])
                .args(flags);
            curl.arg(format!("{scheme}://127.0.0.1:{port}/version")).current_dir(&copy);
            anyhow::Ok(curl.capture().await?.assert_success().is_ok())
        };
        ensure!(!connects("http", &[]).await? && !connects("https", &[]).await?, "{port}");
        let owner = ["--cert", "copy.crt", "--key", "copy.key"];
        admitted += usize::from(connects("https", &owner).await?);
    }
    ensure!(admitted == 2, "{log}");
    drill.finish().await?.assert_success()
}

/// Also runs the refusal's command, which creates `archive.key`.
async fn assert_bucket_needs_key(sites: &NamedSites) -> Result<()> {
    let mut refusal = String::new();
    for words in ["config", "attach --to berlin --dry-run", "run"] {
        let output = sites.try_run(words).await?;
        output.assert_error(64, "archive-key-required")?;
        refusal = output.stderr;
    }
    let create = refusal.split('`').nth(1).context("no command")?;
    let mut shell = Command::new("sh");
    shell.args(["-c", create]).current_dir(sites.path(""));
    shell.capture().await?.assert_success()
}

async fn replay_with_dump(sites: &NamedSites, backup: &Path) -> Result<()> {
    // A snapshot of etcd 3.4 cannot be replayed without a WAL.
    let (saved, scratch) = clusters(Version::V3_6, Version::V3_6).await?;
    saved.client().await?.put("key", VALUE, None).await?;
    saved.save(0, backup).await?;
    let replay = "replay --config=/dev/null --primary-cluster-id=1 --dump-state=replayed";
    let (backup, endpoints) = (backup.display(), scratch.endpoints());
    let words = format!("{replay} --snapshot={backup} --standby-endpoints={endpoints}");
    sites.run(&words).await.map(drop)
}

async fn assert_hook_token_is_hidden(sites: &NamedSites) -> Result<()> {
    let text = fs::read_to_string(sites.path("instance-0.yaml"))?;
    let text = text.replace("on-open: echo", "on-open: echo planted-token");
    fs::write(sites.path("token.yaml"), text)?;
    for words in ["config", "config --json", "switch --to berlin --dry-run --verbose"] {
        let output = sites.try_run(&format!("{words} --config=token.yaml")).await?;
        output.assert_success()?;
        let printed = output.printed();
        ensure!(printed.contains("open") && !printed.contains("planted-token"), "{printed}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_command_shows_a_value_or_a_password_to_other_users_or_the_bucket() -> Result<()> {
    tools::require(&["age", "curl"])?;
    rustix::process::umask(Mode::from_raw_mode(0o022));
    let s3 = S3::start().await?;
    let mut archive = Archive::at(s3.url_via(&s3.endpoint()))?;
    let both = clusters(Version::V3_4, Version::V3_4).await?;
    let options = format!("archive: {}\ncapture: captured\ndump-state: state", archive.url);
    let mut sites = NamedSites::configure(both, Source::Raft, &options)?;
    assert_bucket_needs_key(&sites).await?;
    archive.key_file = sites.path("archive.key").display().to_string();
    let config = sites.path("instance-0.yaml");
    fs::write(&config, fs::read_to_string(&config)? + "archive-key-file: archive.key\n")?;

    let mut paris = sites[Paris].client().await?;
    paris.put("in-the-base", VALUE, None).await?;
    sites.run("seed --to berlin kept-seed.db").await?;
    sites.protect_paris().await?;
    archive.wait_for(&sites[Paris]).await?;
    paris.user_add("alice", PASSWORD, None).await?;
    paris.put("in-the-log", VALUE, None).await?;
    paris.delete("in-the-base", None).await?;
    let deletion = archive.wait_for(&sites[Paris]).await?;
    for words in [
        "status --wait",
        "check",
        "archive --verify",
        "history",
        "show in-the-log",
        &format!("undo --prefix=in-the- --deletions={deletion} --yes"),
        "restore restored.db",
        "dump snapshot restored.db",
        "man-pages pages",
    ] {
        sites.run(words).await.context(words.to_owned())?;
        count_private_copies(&sites.path(""))?;
    }
    assert_drill_is_private(&sites).await?;
    replay_with_dump(&sites, &archive.path("backup.db")).await?;
    assert_hook_token_is_hidden(&sites).await?;
    sites.report("switch --to berlin").await?;
    sites.report("rejoin paris").await?;
    sites.wait_protected(Berlin).await?;
    sites.kill_instance(0);
    sites[Berlin].client().await?.put("unreplicated", VALUE, None).await?;
    sites[Berlin].kill_all()?;
    sites.report("promote --to paris --accept-loss").await?;
    sites[Berlin].restart(0).await?;
    let rejoined = sites.report("rejoin berlin").await?;
    ensure!(rejoined["saved"].is_string(), "{rejoined}");
    sites.run("resync --yes").await?;
    sites.run("detach --yes").await?;

    // The seed, the captured log, the restored file and the saved database.
    ensure!(count_private_copies(&sites.path(""))? >= 4);
    ensure!(mode(&sites.path("instance-0"))? == 0o700 && mode(&sites.path("replayed"))? == 0o600);
    for file in ["instance-0", "captured"].map(|name| files_below(&sites.path(name))) {
        for file in file? {
            ensure!(mode(&file)? == 0o600, "{file:?}");
        }
    }
    for public in ["hooks", "pages/etcd-syncer.1"] {
        ensure!(mode(&sites.path(public))? == 0o644, "{public}");
    }
    let mut encrypted = 0;
    for file in files_below(&s3.credentials_file().with_file_name("data").join("bucket"))? {
        let stored = fs::read(&file)?;
        ensure!(!contains(&stored, "planted-") && !file.to_string_lossy().contains(".lz4/"));
        encrypted += usize::from(contains(&stored, "age-encryption.org"));
    }
    ensure!(encrypted >= 2);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bucket_without_encryption_is_read_without_the_option() -> Result<()> {
    let s3 = S3::start().await?;
    let primary = Cluster::builder(Version::V3_6).start().await?;
    let mut archive = Archive::at(s3.url_via(&s3.endpoint()))?;
    let _syncer = archive.attach(&primary, None, &[]).await?;
    primary.client().await?.put("key", VALUE, None).await?;
    archive.key_file.clear();
    archive.wait_for(&primary).await?;
    ensure!(archive.text(&["show", "key"]).await?.contains(VALUE));
    Ok(())
}

async fn assert_logins(cluster: &Cluster) -> Result<()> {
    for words in ["user add root:root", "user grant-role root root", "auth enable"] {
        cluster.etcdctl(&Vec::from_iter(words.split(' '))).await?;
    }
    for (user, suffix, is_valid) in
        [("added", "added", true), ("changed", "new", true), ("changed", "old", false)]
    {
        let login = format!("--user={user}:{PASSWORD}-{suffix}");
        let result = cluster.etcdctl(&[&login, "user", "get", user]).await;
        ensure!(result.is_ok() == is_valid, "{login}: {result:?}");
    }
    Ok(())
}

async fn archives_no_password(version: Version, of_standby: Version) -> Result<()> {
    let (mut primary, mut standby) = clusters(version, of_standby).await?;
    let archive = Archive::in_directory()?;
    let mut syncer = archive.attach(&primary, Some(&standby), &[]).await?;
    let mut client = primary.client().await?;
    client.user_add("changed", format!("{PASSWORD}-old"), None).await?;
    // The log of the failover then continues an entry with a password.
    wait_in_sync(&mut syncer, &primary).await?;
    standby.kill(0)?;
    client.user_add("added", format!("{PASSWORD}-added"), None).await?;
    client.user_change_password("changed", format!("{PASSWORD}-new")).await?;
    let without_password = etcd_client::UserAddOptions::new().with_no_pwd();
    client.user_add("certified", PASSWORD, Some(without_password)).await?;
    client.put("key", VALUE, None).await?;
    flush_archive(&mut syncer, &primary).await?;
    syncer.kill()?;
    primary.kill(0)?;

    let mut stored = Vec::new();
    for file in archive.files("log")? {
        stored.extend(tool("lz4", &["-d"], &fs::read(file)?)?);
    }
    ensure!(contains(&stored, "certified") && !contains(&stored, PASSWORD));
    archive.text(&["archive", "--verify"]).await?;
    standby.restart(0).await?;
    let promoted = report("promote", &standby, &["--yes", &archive.options()[0]]).await?;
    if of_standby == Version::V3_4 {
        // That version accepts no hash.
        let locked_out = serde_json::json!(["added", "changed"]);
        ensure!(promoted["users_without_password"] == locked_out, "{promoted}");
    } else {
        assert_logins(&standby).await.context(promoted)?;
    }
    archive.restore_into(&mut primary, &[]).await?;
    assert_logins(&primary).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_archive_has_no_password_but_a_restore_and_a_failover_keep_the_logins() -> Result<()> {
    tools::require(&["lz4"])?;
    on(&[Version::V3_4, Version::V3_5], |version| archives_no_password(version, Version::V3_5))
        .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_to_etcd_3_4_lists_the_users_whose_passwords_only_the_archive_has() -> Result<()>
{
    tools::require(&["lz4"])?;
    archives_no_password(Version::V3_4, Version::V3_4).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejoin_saves_the_only_copy_in_no_volume_that_ends_with_the_pod() -> Result<()> {
    tools::require(&["root"])?;
    let both = clusters(Version::V3_6, Version::V3_6).await?;
    let mut sites = NamedSites::configure(both, Source::Raft, "")?;
    sites.protect_paris().await?;
    sites.kill_instance(0);
    sites.put(Paris, "unreplicated").await?;
    sites[Paris].kill_all()?;
    sites.report("promote --to berlin").await?;
    sites[Paris].restart(0).await?;

    let volume = "volumes/kubernetes.io~empty-dir/data";
    let script = format!("mkdir -p {volume} pod && mount --bind {volume} pod && exec \"$@\"");
    let mut pod = Command::new("unshare");
    pod.args(["--mount", "sh", "-c", &script, "-", etcd_syncer_harness::binary()]);
    pod.args(["rejoin", "paris", "--yes", "--dir=pod", "--config=instance-0.yaml"]);
    pod.current_dir(sites.path("")).capture().await?.assert_error(1, "directory-not-durable")?;
    ensure!(sites.has(Paris, "unreplicated").await?);
    ensure!(sites.report("rejoin paris").await?["saved"].is_string());
    Ok(())
}
