//! Runs etcd-syncer as an operator does: in one directory, and with the options in a file.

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
    /// A flag that follows the words of every command.
    pub(super) flag: Option<&'a str>,
}

impl Invocation<'_> {
    fn command(&self, words: &str) -> Command {
        let mut command = Command::new(self.program);
        command
            .args(words.split(' '))
            .args(self.flag)
            .current_dir(self.directory)
            .env("ETCD_SYNCER_CONFIG", self.config)
            .envs(SMALL_MARGIN);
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

    pub(super) fn start_instance(&self, words: &str, log: &Path) -> Result<Process> {
        Process::spawn("etcd-syncer", self.command(words), log)
    }
}
