//! Unpacking stays within its limit, its memory and the free space, reports that it takes long, and
//! leaves no file behind.

use std::fs;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use etcd_syncer_harness::program::last_error;
use etcd_syncer_harness::{
    CaptureBlocking as _, PATIENCE, Process, assert_wording_and_numbers, binary, error_id,
    eventually, read_keys,
};
use rustix::process::Signal;

use super::Backup;

/// After this time a command says what it is doing.
const REPORTS_AFTER: Duration = Duration::from_secs(3);

impl Backup {
    /// Writes a small `file` that unpacks to the snapshot and 32 GiB of zeros.
    fn write_oversized_file(&self) -> Result<()> {
        let zeros = zstd::encode_all(&*vec![0; 32 << 20], 1)?.repeat(1024);
        Ok(fs::write(self.path("file"), [fs::read(self.path("saved.zst"))?, zeros].concat())?)
    }

    /// Returns once the command has its temporary file.
    async fn start_unpacking(&self, line: &str) -> Result<Process> {
        let mut command = Command::new(binary());
        command.current_dir(&self.directory).args(line.split(' '));
        command.env("ETCD_SYNCER_CONFIG", "").env("TMPDIR", "tmp");
        fs::write(self.path("log"), "")?;
        let process = Process::spawn(line, command, &self.path("log"))?;
        let directory = self.path("tmp").canonicalize()?;
        eventually("the command unpacks", PATIENCE, async || {
            let descriptors = fs::read_dir(format!("/proc/{}/fd", process.id()))?;
            let mut files = descriptors.filter_map(|entry| entry.ok()?.path().read_link().ok());
            ensure!(files.any(|file| file.starts_with(&directory)), "{}", process.log_excerpt());
            Ok(())
        })
        .await?;
        Ok(process)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_beyond_the_limit_is_refused_in_bounded_memory() -> Result<()> {
    let backup = Backup::take().await?;
    backup.write_oversized_file()?;
    let client = backup.primary.client().await?;
    let before = read_keys(&client).await?;
    let endpoints = backup.primary.endpoints();
    let line = format!("undo --snapshot=file --prefix=/app/ --yes --primary-endpoints={endpoints}");
    let mut undo = backup.start_unpacking(&line).await?;
    let mut peak_bytes = undo.peak_rss_bytes()?;
    // The measurement fails once the process has exited.
    while let Ok(bytes) = undo.peak_rss_bytes() {
        peak_bytes = bytes;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let status = undo.wait_exit(PATIENCE).await?;
    let log = undo.log()?;
    ensure!(status.code() == Some(1) && error_id(&log) == Some("snapshot-too-large"), "{log}");
    assert_wording_and_numbers("packed-snapshot-too-large", &last_error(&log));
    ensure!(peak_bytes < 128 << 20, "{peak_bytes}");
    ensure!(read_keys(&client).await? == before);
    backup.assert_no_temporary_file()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_command_says_so_and_leaves_no_file_after_ctrl_c() -> Result<()> {
    let backup = Backup::take().await?;
    backup.write_oversized_file()?;
    for reader in backup.readers() {
        let mut process = backup.start_unpacking(&reader.line).await?;
        process.signal(Signal::STOP)?;
        // SIGKILL would leave whatever has a name now.
        backup.assert_no_temporary_file()?;
        tokio::time::sleep(REPORTS_AFTER).await;
        process.signal(Signal::CONT)?;
        eventually("the command reports its work", PATIENCE, async || {
            let log = process.log()?;
            ensure!(log.contains("still ") || log.contains("unpacking file"), "{log}");
            Ok(())
        })
        .await?;
        process.signal(Signal::INT)?;
        ensure!(!process.wait_exit(PATIENCE).await?.success(), "{}", reader.line);
        backup.assert_no_temporary_file()?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unpacking_does_not_use_the_last_free_space() -> Result<()> {
    let backup = Backup::take().await?;
    // The snapshot would just fit.
    let disk_bytes = fs::metadata(backup.path("saved.db"))?.len() + (64 << 10);
    let script = format!("mount -t tmpfs -o size={disk_bytes} tmpfs tmp && exec \"$@\"");
    let mut command = Command::new("unshare");
    command.args(["-rm", "sh", "-c", &script, "-", binary(), "dump", "snapshot", "saved.zst"]);
    let output = command.current_dir(&backup.directory).env("TMPDIR", "tmp").capture_blocking()?;
    output.assert_error(1, "archive-scratch-unusable")?;
    assert_wording_and_numbers("packed-snapshot-no-space", &output.stderr);
    Ok(())
}
