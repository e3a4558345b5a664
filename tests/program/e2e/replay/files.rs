//! Tests files that are passed by mistake to the commands that read a snapshot or a log. Each must
//! be refused quickly, for the right reason, and stay unchanged.

use std::fs::{self, File};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::program::{assert_contains_all, run};
use etcd_syncer_harness::{Cluster, PATIENCE, Process, Version, binary, clusters, eventually};

use super::{assert_mentions, assert_replay_refused, path, replay_report, replay_without_effect};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_output_replaces_an_input() -> Result<()> {
    let (mut primary, standby) = clusters(Version::V3_6, Version::V3_6).await?;
    let directory = tempfile::tempdir()?;
    let [backup, link, dump] =
        ["state.partial", "link", "state"].map(|name| directory.path().join(name));
    primary.save(0, &backup).await?;
    primary.stop(0).await?;
    std::os::unix::fs::symlink(&backup, &link)?;
    let saved = fs::read(&backup)?;
    let disk = primary.data_dir(0)?;
    let inputs = ["--snapshot", path(&link)?, "--wal", path(disk)?];
    for output in [&backup, &link, &disk.join("member/snap/db")] {
        let args = [&inputs[..], &["--dump-state", path(output)?]].concat();
        assert_replay_refused(&standby, &args, (64, "dump-state-overwrites"), &[]).await?;
    }
    // An earlier dump is replaced.
    for _ in 0..2 {
        replay_report(&standby, &[&inputs[..], &["--dump-state", path(&dump)?]].concat()).await?;
    }
    let seed = ["seed", "--force", "--from=link", "--primary-cluster-id=1", "state.partial"];
    run(directory.path(), &seed, &[]).await?.assert_error(64, "output-is-input")?;
    let instance = [
        "run",
        "--dump-state=state.partial",
        "--data-dir=data",
        "--advertise-peer-url=http://127.0.0.1:1",
        &format!("--primary-endpoints={}", primary.endpoints()),
        &format!("--standby-endpoints={}", standby.endpoints()),
    ];
    run(directory.path(), &instance, &[]).await?.assert_error(64, "dump-state-overwrites")?;
    ensure!(fs::read(&backup)? == saved);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compressed_snapshots_pipes_and_padded_logs_are_named_as_such() -> Result<()> {
    etcd_syncer_harness::tools::require(&["lz4"])?;
    let (mut primary, standby) = clusters(Version::V3_6, Version::V3_6).await?;
    let directory = tempfile::tempdir()?;
    let [backup, compressed, pipe] =
        ["backup", "backup.lz4", "pipe"].map(|name| directory.path().join(name));
    primary.save(0, &backup).await?;
    ensure!(Command::new("lz4").arg("-q").args([&backup, &compressed]).status()?.success());
    let args = ["--snapshot", path(&compressed)?];
    assert_replay_refused(&standby, &args, (21, "database-compressed"), &["lz4"]).await?;
    let dumped = run(directory.path(), &["dump", "snapshot", "backup.lz4"], &[]).await?;
    dumped.assert_error(1, "database-compressed")?;

    ensure!(Command::new("mkfifo").arg(&pipe).status()?.success());
    let output = replay_without_effect(&standby, &["--snapshot", path(&pipe)?]).await?;
    assert_mentions(&output, 21, &["only 0 bytes"])?;
    let output = replay_without_effect(&standby, &["--data-dir", path(&pipe)?]).await?;
    assert_mentions(&output, 1, &["pipe"])?;

    primary.stop(0).await?;
    let disk = primary.data_dir(0)?;
    let log = disk.join("member/wal/0000000000000000-0000000000000000.wal");
    // Reading this file to its end would take far longer than a test may.
    File::options().write(true).open(log)?.set_len(8 << 40)?;
    let output = replay_without_effect(&standby, &["--data-dir", path(disk)?]).await?;
    assert_mentions(&output, 1, &["the log is unreadable beyond this point"])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_data_directory_in_place_of_a_snapshot_gets_the_path_of_its_database() -> Result<()> {
    let mut primary = Cluster::builder(Version::V3_6).start().await?;
    primary.client().await?.put("/app/key", "the-value", None).await?;
    primary.stop(0).await?;
    let disk = primary.data_dir(0)?;
    let show =
        async |snapshot: &str| run(disk, &["show", "/app/key", "--snapshot", snapshot], &[]).await;
    let refused = show(path(disk)?).await?;
    refused.assert_failure()?;
    let database = disk.join("member/snap/db");
    assert_contains_all(&refused.printed(), &["is a data directory", path(&database)?])?;

    let shown = show(path(&database)?).await?;
    shown.assert_success()?;
    assert_contains_all(&shown.printed(), &["the-value"])
}

/// A `.snap` file that is a pipe blocks like a file on an unresponsive network mount.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sigterm_ends_a_replay_that_waits_for_a_file() -> Result<()> {
    let mut primary = Cluster::builder(Version::V3_6).start().await?;
    primary.stop(0).await?;
    let disk = primary.data_dir(0)?;
    let pipe = disk.join("member/snap/0000000000000001-0000000000000001.snap");
    ensure!(Command::new("mkfifo").arg(&pipe).stdin(Stdio::null()).status()?.success());
    let mut replay = Command::new(binary());
    replay.args(["replay", "--data-dir", path(disk)?, "--standby-endpoints=http://127.0.0.1:1"]);
    let log = tempfile::NamedTempFile::new()?;
    let mut replay = Process::spawn("replay", replay, log.path())?;
    // Opening the pipe for writing succeeds once the command has opened it for reading.
    let flags = rustix::fs::OFlags::WRONLY | rustix::fs::OFlags::NONBLOCK;
    let open =
        async || rustix::fs::open(&pipe, flags, rustix::fs::Mode::empty()).context("no reader");
    let _writer = eventually("the command reads the pipe", PATIENCE, open).await?;
    replay.terminate(Duration::from_secs(8)).await?;
    ensure!(replay.log()?.contains("replay was interrupted"), "{}", replay.log()?);
    Ok(())
}
