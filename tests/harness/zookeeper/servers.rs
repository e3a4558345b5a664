//! Starts and restarts a real ZooKeeper ensemble on the loopback address.

use crate::tools;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use tempfile::TempDir;

use super::super::test_dir::TestDir;
use super::super::{CaptureBlocking as _, Process, free_port};
use super::Nodes;

/// The class path for a ZooKeeper version, or for `dubbo`. Installs the jars if necessary.
pub fn jars(name: &str) -> Result<String> {
    let directory = tools::run_script("tests/tools/zookeeper/install.sh", &[name])?;
    Ok(format!("{directory}/*"))
}

/// A JVM command tuned for a fast start.
pub fn java(class_path: &str) -> Command {
    let mut java = Command::new("java");
    java.args(["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData", "-Xmx1g"]);
    java.args(["-cp", class_path]);
    java
}

fn copy_contents(from: &Path, to: &Path) -> Result<()> {
    Command::new("cp").arg("-a").args([&from.join("."), to]).capture_blocking()?.assert_success()
}

pub struct ZooKeeper {
    // Dropped before the directory.
    pub servers: Vec<Process>,
    pub addresses: Vec<String>,
    jars: String,
    directory: TestDir,
}

impl ZooKeeper {
    pub async fn start(version: &str) -> Result<Self> {
        Self::start_with(version, 1, "").await
    }

    /// `settings` contains additional lines for each server's `zoo.cfg`.
    pub async fn start_with(version: &str, size: usize, settings: &str) -> Result<Self> {
        let mut ensemble = Self {
            servers: Vec::new(),
            addresses: Vec::new(),
            jars: jars(version)?,
            directory: TestDir::new("zookeeper")?,
        };
        let mut common = format!(
            "tickTime=2000\ninitLimit=30\nsyncLimit=5\nmaxClientCnxns=0\nadmin.enableServer=false\n\
             forceSync=no\npreAllocSize=1024\nclientPortAddress=127.0.0.1\n{settings}\n"
        );
        for id in (0..size).filter(|_| size > 1) {
            writeln!(common, "server.{}=127.0.0.1:{}:{}", id + 1, free_port()?, free_port()?)?;
        }
        for id in 0..size {
            let home = ensemble.home(id);
            let port = free_port()?;
            fs::create_dir(&home)?;
            fs::write(home.join("myid"), (id + 1).to_string())?;
            fs::write(
                home.join("zoo.cfg"),
                format!("{common}clientPort={port}\ndataDir={}\n", home.display()),
            )?;
            ensemble.addresses.push(format!("127.0.0.1:{port}"));
            ensemble.servers.push(ensemble.spawn(id)?);
        }
        let ready = ensemble.client().await;
        ready.map_err(|error| error.context(ensemble.servers[0].log_excerpt()))?;
        Ok(ensemble)
    }

    fn home(&self, id: usize) -> PathBuf {
        self.directory.path().join(id.to_string())
    }

    fn spawn(&self, id: usize) -> Result<Process> {
        let mut server = java(&self.jars);
        server
            .args([
                "-Dzookeeper.jmx.log4j.disable=true",
                "-Dznode.container.checkIntervalMs=500",
                "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
            ])
            .arg("org.apache.zookeeper.server.quorum.QuorumPeerMain")
            .arg(self.home(id).join("zoo.cfg"));
        Process::spawn("ZooKeeper", server, &self.home(id).join("log"))
    }

    /// Restarts a server with its existing data, killing it first if it is running. Does not wait
    /// until it is ready.
    pub fn respawn(&mut self, id: usize) -> Result<()> {
        self.servers[id].kill()?;
        self.servers[id] = self.spawn(id)?;
        Ok(())
    }

    /// Restarts all servers, and copies their data meanwhile.
    pub fn back_up(&mut self) -> Result<TempDir> {
        let backup = tempfile::tempdir()?;
        let homes = self.directory.path().to_owned();
        self.while_stopped(|| copy_contents(&homes, backup.path()))?;
        Ok(backup)
    }

    /// Restarts all servers with the data of a backup.
    pub fn restore(&mut self, backup: &TempDir) -> Result<()> {
        let directory = self.directory.path().to_owned();
        let homes = Vec::from_iter((0..self.servers.len()).map(|id| self.home(id)));
        self.while_stopped(|| {
            homes.iter().try_for_each(fs::remove_dir_all)?;
            copy_contents(backup.path(), &directory)
        })
    }

    fn while_stopped(&mut self, action: impl FnOnce() -> Result<()>) -> Result<()> {
        self.servers.iter_mut().try_for_each(|server| server.kill().map(drop))?;
        action()?;
        (0..self.servers.len()).try_for_each(|id| self.respawn(id))
    }

    pub fn connect_string(&self) -> String {
        self.addresses.join(",")
    }

    pub async fn client(&self) -> Result<Nodes> {
        Nodes::connect(&self.addresses).await
    }
}
