//! Runs etcd-syncer as an operator does: in one directory, and with the options in a file.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use anyhow::Result;

use super::command_output::{Capture as _, CommandOutput};
use super::process::Process;
use super::subcommand::{BlockedCommand, SMALL_MARGIN};

/// Where and how commands run. Each method takes a command's words, separated by spaces.
pub struct Invocation<'a> {
    pub(super) program: &'a str,
    pub(super) directory: &'a Path,
    pub(super) config: &'a Path,
    pub(super) has_real_margins: bool,
}

impl Invocation<'_> {
    fn command(&self, words: &str) -> Command {
        let mut command = Command::new(self.program);
        command
            .args(words.split(' '))
            .current_dir(self.directory)
            .env("ETCD_SYNCER_CONFIG", self.config);
        if !self.has_real_margins {
            command.envs(SMALL_MARGIN);
        }
        command
    }

    pub(super) fn subcommand(&self, words: &str) -> tokio::process::Command {
        let mut command = tokio::process::Command::from(self.command(words));
        command.kill_on_drop(true);
        command
    }

    /// Runs a subcommand, and returns its output whatever its exit code.
    pub async fn try_run(&self, words: &str) -> Result<CommandOutput> {
        self.subcommand(words).capture().await
    }

    /// Runs a subcommand that must succeed, and returns its stdout.
    pub async fn run(&self, words: &str) -> Result<String> {
        self.try_run(words).await?.into_stdout()
    }

    /// Starts a subcommand that blocks until the test reads its steps.
    pub fn run_stepwise(&self, words: &str) -> Result<BlockedCommand> {
        BlockedCommand::start(self.subcommand(words))
    }

    /// Like [`run_killed_at_each_step`](super::run_killed_at_each_step).
    pub async fn run_killed_at_each_step(&self, words: &str) -> Result<BTreeSet<String>> {
        BlockedCommand::kill_at_each_step(|| self.run_stepwise(words)).await
    }

    pub(super) fn start_instance(&self, log: &Path) -> Result<Process> {
        Process::spawn("etcd-syncer", self.command("run"), log)
    }
}
