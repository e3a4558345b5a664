//! Tests what an instance reports to systemd and its journal. `tests/hosts/service.sh` runs the
//! shipped unit under a real systemd.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixDatagram;
use std::process::Command;

use anyhow::{Result, ensure};
use etcd_syncer_harness::{PATIENCE, Process, binary, eventually, free_port};
use tempfile::TempDir;

/// An instance whose clusters are both down, with the variables that systemd sets.
struct Service {
    process: Process,
    notifications: UnixDatagram,
    _directory: TempDir,
}

impl Service {
    /// `JOURNAL_STREAM` identifies the file `journal`, and standard error is the file `log`.
    fn start(setting: &str, log: &str) -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let path = |name: &str| directory.path().join(name);
        let config = format!(
            "source: watch\nprimary-endpoints: 127.0.0.1:{}\nstandby-endpoints: 127.0.0.1:{}\n\
             listen-status: 127.0.0.1:{}\n{setting}\n",
            free_port()?,
            free_port()?,
            free_port()?
        );
        fs::write(path("config.yaml"), config)?;
        let journal = File::create(path("journal"))?.metadata()?;
        let notifications = UnixDatagram::bind(path("notify"))?;
        notifications.set_nonblocking(true)?;
        let mut command = Command::new(binary());
        command
            .args(["run", "--config=config.yaml"])
            .current_dir(&directory)
            .env("NOTIFY_SOCKET", path("notify"))
            .env("JOURNAL_STREAM", format!("{}:{}", journal.dev(), journal.ino()));
        Ok(Self {
            process: Process::spawn("etcd-syncer", command, &path(log))?,
            notifications,
            _directory: directory,
        })
    }

    fn notification(&self) -> Result<Option<String>> {
        let mut buffer = [0; 64];
        match self.notifications.recv(&mut buffer) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(None),
            received => Ok(Some(String::from_utf8(buffer[..received?].to_vec())?)),
        }
    }

    /// Returns the log, once it has a warning about the clusters.
    async fn wait_warning(&self) -> Result<String> {
        eventually("a warning is logged", PATIENCE, async || {
            let log = self.process.log()?;
            ensure!(log.contains("WARN") && log.ends_with('\n'), "{log}");
            Ok(log)
        })
        .await
    }
}

#[tokio::test]
async fn the_start_needs_no_cluster_and_each_line_has_its_priority() -> Result<()> {
    for format in ["text", "json"] {
        let service = Service::start(&format!("log-format: {format}"), "journal")?;
        eventually("the start is reported", PATIENCE, async || {
            let notification = service.notification()?;
            ensure!(notification.as_deref() == Some("READY=1\n"), "{}", service.process.log()?);
            Ok(())
        })
        .await?;
        for line in service.wait_warning().await?.lines() {
            let priority = if line.contains("WARN") { "<4>" } else { "<6>" };
            ensure!(line.starts_with(priority), "{line}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn a_bad_file_fails_the_start() -> Result<()> {
    for setting in ["lock-tll: 7s", "lock-ttl: soon", "data-dir: /dev/null/data"] {
        let mut service = Service::start(setting, "journal")?;
        ensure!(!service.process.wait_exit(PATIENCE).await?.success());
        ensure!(service.notification()?.is_none(), "{setting}");
        let log = service.process.log()?;
        ensure!(log.contains("<3>etcd-syncer: "), "{log}");
        ensure!(log.lines().all(|line| line.starts_with('<')), "{log}");
    }
    Ok(())
}

#[tokio::test]
async fn a_redirected_log_has_no_priorities() -> Result<()> {
    let log = Service::start("", "redirected")?.wait_warning().await?;
    ensure!(log.lines().all(|line| !line.starts_with('<')), "{log}");
    Ok(())
}
