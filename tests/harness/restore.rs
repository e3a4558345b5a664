//! Backup and recovery of a test `Cluster`: from a snapshot, from a copy of a data directory, or
//! with `--force-new-cluster`.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::cluster::Cluster;
use super::command_output::Capture as _;
use super::member::READY_WITHIN;
use super::ports::free_port;
use super::process::Process;

/// etcd indexes every key of its database before it serves, at this rate or faster.
const INDEXED_BYTES_PER_SECOND: u64 = 10_000_000;

impl Cluster {
    /// Stops all members, restores their data from a snapshot, and restarts them with the same
    /// names, URLs and token.
    pub async fn restore(&mut self, saved: &Path) -> Result<()> {
        self.restore_with(saved, &[]).await
    }

    /// Stops all members, deletes their data, and starts them with the same names, URLs and token,
    /// without waiting for them.
    pub async fn rebuild(&mut self) -> Result<()> {
        let flags = self.flags.clone();
        let initial = self.initial_cluster.clone();
        for i in 0..self.size() {
            self.stop_if_running(i).await?;
            std::fs::remove_dir_all(self.member(i)?.data_dir())?;
        }
        for i in 0..self.size() {
            self.member_mut(i)?.spawn(&flags, &initial, "new")?;
        }
        Ok(())
    }

    /// Like `restore`, but the last member starts with an empty data directory.
    pub async fn restore_all_but_one(&mut self, saved: &Path) -> Result<()> {
        self.restore_data_dirs(saved, &[]).await?;
        std::fs::remove_dir_all(self.data_dir(self.size() - 1)?)?;
        let flags = self.flags.clone();
        let initial = self.initial_cluster.clone();
        for i in 0..self.size() {
            self.member_mut(i)?.spawn(&flags, &initial, "new")?;
        }
        self.wait_ready().await
    }

    /// Like `restore`, with additional arguments for `snapshot restore`.
    pub async fn restore_with(&mut self, saved: &Path, args: &[&str]) -> Result<()> {
        self.restore_data_dirs(saved, args).await?;
        for i in 0..self.size() {
            self.spawn(i)?;
        }
        let bytes = std::fs::metadata(saved)?.len();
        let indexing = Duration::from_secs(bytes / INDEXED_BYTES_PER_SECOND);
        self.wait_ready_within(READY_WITHIN + indexing).await
    }

    async fn restore_data_dirs(&mut self, saved: &Path, args: &[&str]) -> Result<()> {
        for i in 0..self.size() {
            self.stop_if_running(i).await?;
            let member = self.member(i)?;
            let data_dir = member.data_dir();
            let binaries = &member.binaries;
            std::fs::remove_dir_all(data_dir)?;
            let program = binaries.etcdutl.as_ref().unwrap_or(&binaries.etcdctl);
            tokio::process::Command::new(program)
                .args(["snapshot", "restore"])
                .arg(saved)
                .arg("--data-dir")
                .arg(data_dir)
                .args(["--name", &member.name])
                .args(["--initial-cluster", &self.initial_cluster])
                .args(["--initial-cluster-token", &self.flags.token])
                .args(["--initial-advertise-peer-urls", &member.peer_url()])
                .args(args)
                .env("ETCDCTL_API", "3")
                .capture()
                .await?
                .assert_success()?;
        }
        Ok(())
    }

    async fn stop_if_running(&mut self, i: usize) -> Result<()> {
        if self.is_running(i)? {
            self.stop(i).await?;
        }
        Ok(())
    }

    /// Saves a snapshot of member `i`.
    pub async fn save(&self, i: usize, to: &Path) -> Result<()> {
        let mut parts = self.client_of(i).await?.snapshot().await?;
        let mut database = Vec::new();
        while let Some(part) = parts.message().await? {
            database.extend_from_slice(part.blob());
        }
        std::fs::write(to, database)?;
        Ok(())
    }

    /// Copies the data directory of member `i`, running or not, as a file-level backup would.
    pub fn copy_files(&self, i: usize, to: &Path) -> Result<()> {
        copy(self.data_dir(i)?, to)
    }

    /// Replaces the data directory of the stopped member `i` with a copy from `copy_files`.
    pub fn restore_files(&self, i: usize, from: &Path) -> Result<()> {
        let files = self.data_dir(i)?;
        std::fs::remove_dir_all(files)?;
        copy(from, files)
    }

    /// Runs a second etcd on a copy of member `i`'s data directory. It has the same member and
    /// cluster ids, but listens on other ports.
    pub fn run_copy(&self, i: usize, files: &Path) -> Result<Process> {
        let original = self.member(i)?;
        let mut command = Command::new(&original.binaries.etcd);
        let url = || Ok::<_, anyhow::Error>(format!("http://127.0.0.1:{}", free_port()?));
        let client = url()?;
        let peer = url()?;
        command
            .args(["--name", &original.name])
            .arg("--data-dir")
            .arg(files)
            .args(["--listen-client-urls", &client])
            .args(["--advertise-client-urls", &client])
            .args(["--listen-peer-urls", &peer])
            .args(["--initial-advertise-peer-urls", &original.peer_url()])
            .args(["--initial-cluster", &self.initial_cluster])
            .args(["--initial-cluster-token", &self.flags.token]);
        let security = self.security().map(|s| s.peer_tls_args(&original.name));
        command.args(security.transpose()?.unwrap_or_default());
        Process::spawn("a copy", command, &files.with_extension("log"))
    }

    /// Kills all members, and restarts member `i` as a single-member cluster.
    pub async fn force_new_cluster(&mut self, i: usize) -> Result<()> {
        for member in 0..self.size() {
            self.kill(member)?;
            self.member_mut(member)?.removed = member != i;
        }
        let mut flags = self.flags.clone();
        flags.extra.push("--force-new-cluster".to_owned());
        let initial = self.initial_cluster.clone();
        let member = self.member_mut(i)?;
        member.spawn(&flags, &initial, "existing")?;
        member.wait_ready(READY_WITHIN).await
    }
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    let copied = Command::new("cp").arg("-a").args([from, to]).status()?;
    ensure!(copied.success(), "cannot copy {}", from.display());
    Ok(())
}
