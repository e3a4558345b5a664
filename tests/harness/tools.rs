//! Checks and installs the other programs that a test needs, through the scripts that `make` uses.

use std::process::{Command, Stdio};

use anyhow::{Result, ensure};

use super::command_output::CaptureBlocking as _;
use super::repository::repository;

/// Fails with the remedy unless this machine has these entries of `tests/tools/prerequisites.sh`.
pub fn require(prerequisites: &[&str]) -> Result<()> {
    run_script("tests/tools/prerequisites.sh", prerequisites).map(drop)
}

/// Runs a script of this repository, and returns its trimmed output. An installer prints a path.
pub fn run_script(script: &str, args: &[&str]) -> Result<String> {
    let output = Command::new(repository().join(script))
        .args(args)
        .stdin(Stdio::null())
        .capture_blocking()?;
    ensure!(output.is_success(), "{script} {} failed:\n{}", args.join(" "), output.stderr.trim());
    Ok(output.stdout.trim().to_owned())
}
