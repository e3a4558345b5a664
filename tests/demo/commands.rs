//! Runs etcd-syncer's commands as an operator would, with one configuration file.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;
use etcd_syncer_harness::{Capture as _, PATIENCE, Process, binary, eventually};
use tempfile::TempDir;

use crate::screen::Screen;

const CONFIG_VARIABLE: &str = "ETCD_SYNCER_CONFIG";
const CONFIG: &str = "etcd-syncer.yaml";

/// The working directory of the commands, which is deleted on drop.
pub(crate) struct Commands(TempDir);

impl Commands {
    pub(crate) fn new(config: &str) -> Result<Self> {
        let commands = Self(tempfile::tempdir()?);
        std::fs::write(commands.path(CONFIG), config)?;
        Ok(commands)
    }

    pub(crate) fn path(&self, file: &str) -> PathBuf {
        self.0.path().join(file)
    }

    fn command(&self, args: &str) -> Command {
        let mut command = Command::new(binary());
        command.args(args.split(' ')).current_dir(self.0.path());
        command.env(CONFIG_VARIABLE, CONFIG);
        command
    }

    pub(crate) fn start_instance(&self) -> Result<Process> {
        Process::spawn("etcd-syncer", self.command("run"), &self.path("log"))
    }

    /// Returns the output of `status`.
    pub(crate) async fn wait_in_sync(&self) -> Result<String> {
        eventually("the standby is in sync", PATIENCE, async || self.run("status").await).await
    }

    /// Runs a command, and returns its stdout. Fails unless it exits with code 0.
    pub(crate) async fn run(&self, args: &str) -> Result<String> {
        let mut command = tokio::process::Command::from(self.command(args));
        command.kill_on_drop(true);
        command.capture().await?.into_stdout()
    }

    /// Prints a command, runs it, and prints and returns its stdout.
    pub(crate) async fn show(&self, screen: &mut Screen, args: &str) -> Result<String> {
        screen.say(format!("   $ etcd-syncer {args}"));
        let output = self.run(args).await?;
        screen.quote(&output);
        Ok(output)
    }
}
