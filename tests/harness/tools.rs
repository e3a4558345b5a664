//! Checks and installs the other programs that a test needs, through the scripts that `make` uses.

use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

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
        .output()
        .with_context(|| format!("cannot run {script}"))?;
    ensure!(
        output.status.success(),
        "{script} {} failed:\n{}",
        args.join(" "),
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}
