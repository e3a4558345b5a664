//! Tests that `replay` and `resync` log in to a standby that has auth enabled.

use anyhow::{Result, ensure};
use etcd_client::{Client, ConnectOptions};
use etcd_syncer_harness::{Capture as _, STREAM, Version, binary, clusters};
use tokio::process::Command;

use super::path;

const SYNCER_PASSWORD: &str = "password-of-the-syncer";

/// The standby runs etcd 3.5, which often denies a request of `syncer` while it is writing the users
/// that sort before that name.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replay_and_resync_require_a_login_when_the_standby_has_auth() -> Result<()> {
    let (mut primary, standby) = clusters(Version::V3_6, Version::V3_5).await?;
    for line in [
        "user add root:root",
        "user grant-role root root",
        &format!("user add syncer:{SYNCER_PASSWORD}"),
        "user grant-role syncer root",
        "auth enable",
    ] {
        let args: Vec<&str> = line.split(' ').collect();
        standby.etcdctl(&args).await?;
    }
    // The primary has users of its own, which replace those of the standby.
    primary.etcdctl(&["put", "key", "value"]).await?;
    for line in ["user add alice:alice", "role add reader", "user grant-role alice reader"] {
        let args: Vec<&str> = line.split(' ').collect();
        primary.etcdctl(&args).await?;
    }
    for line in ["user add root:rooted", "user grant-role root root", "auth enable"] {
        let args: Vec<&str> = line.split(' ').collect();
        primary.etcdctl(&args).await?;
    }
    primary.stop(0).await?;
    let full_version = primary.binaries()?.version.clone();
    let directory = tempfile::tempdir()?;
    let file = directory.path().join("password");
    std::fs::write(&file, SYNCER_PASSWORD)?;
    let endpoints = standby.client_endpoints();
    let syncer = |command: &str| {
        let mut process = Command::new(binary());
        process.args([command, "--stream", STREAM, "--standby-user", "syncer"]);
        process.args(["--standby-endpoints", &standby.endpoints()]);
        process.kill_on_drop(true);
        process
    };
    let dir = path(primary.data_dir(0)?)?;
    let files = ["--data-dir", dir, "--primary-version", &full_version];
    let login = ["--standby-password-file", path(&file)?];

    let without_login = syncer("replay").args(files).capture().await?;
    without_login.assert_code(22)?;
    let printed = &without_login.stderr;
    ensure!(printed.contains("--standby-password-file"), "{printed}");
    syncer("replay").args(files).args(login).capture().await?.assert_success()?;
    let options = ConnectOptions::new().with_user("root", "rooted");
    let mut client = Client::connect(&endpoints, Some(options)).await?;
    ensure!(client.get("key", None).await?.kvs().len() == 1, "the key is missing");
    let mut users = client.user_list().await?.users().to_vec();
    users.sort();
    ensure!(users == ["alice", "root", "syncer"], "{users:?}");

    syncer("resync").capture().await?.assert_code(22)?;
    let saved = tempfile::tempdir()?;
    syncer("resync")
        .args(login)
        .arg("--yes")
        .current_dir(saved.path())
        .capture()
        .await?
        .assert_success()?;
    syncer("replay").args(files).args(login).capture().await?.assert_success()?;
    // Log in again: the replay set the password again, which invalidates the user's tokens.
    let options = ConnectOptions::new().with_user("root", "rooted");
    let mut client = Client::connect(&endpoints, Some(options)).await?;
    ensure!(client.get("key", None).await?.kvs().len() == 1, "the key is missing");
    Ok(())
}
