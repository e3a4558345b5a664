//! Runs etcd-syncer with arbitrary arguments, and examines its errors.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use tokio::process::Command;

use super::binary_under_test::binary;
use super::command_output::{Capture as _, CommandOutput};
use super::poll::PATIENCE;

/// Runs etcd-syncer to completion in `directory`, without inherited `ETCD_SYNCER_` variables.
pub async fn run(directory: &Path, args: &[&str], envs: &[(&str, &str)]) -> Result<CommandOutput> {
    run_patiently(command(directory, args, envs)).await
}

pub(super) async fn run_patiently(mut command: Command) -> Result<CommandOutput> {
    let output = tokio::time::timeout(PATIENCE, command.capture()).await;
    output.with_context(|| format!("{:?} does not exit", command.as_std().get_args()))?
}

pub(super) fn command(directory: &Path, args: &[&str], envs: &[(&str, &str)]) -> Command {
    let mut command = Command::new(binary());
    command.current_dir(directory).args(args);
    for (name, _) in std::env::vars_os() {
        if ["ETCD_SYNCER_", "ETCDCTL_"]
            .iter()
            .any(|start| name.to_string_lossy().starts_with(start))
        {
            command.env_remove(name);
        }
    }
    // The empty value keeps a command from reading the file of an installed etcd-syncer.
    command.env("ETCD_SYNCER_CONFIG", "");
    command.envs(envs.iter().copied()).kill_on_drop(true);
    command
}

/// The error at the end of a log or of stderr, with its hints and without the preceding log lines.
pub fn last_error(text: &str) -> String {
    let start = text.rfind("\netcd-syncer: ").map_or(0, |at| at + 1);
    text[start..].to_owned()
}

/// `facts` are options, addresses, numbers and the like. Sentences belong in a snapshot.
pub fn assert_contains_all(text: &str, facts: &[&str]) -> Result<()> {
    for fact in facts {
        ensure!(text.contains(fact), "no {fact:?} in {text:?}");
    }
    Ok(())
}
