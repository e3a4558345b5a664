//! Checks the operator's `--on-open` command without running it.

use std::process::Stdio;

use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_config::Hook;
use tokio::process::Command;

pub const SHELL: &str = "/bin/sh";

/// Fails if there is no shell, or the command has a syntax error. Does not run the command.
pub async fn check_hook(hook: &Hook) -> Result<(), Fatal> {
    let mut shell = Command::new(SHELL);
    shell.args(["-n", "-c", "--", &hook.command]);
    let why = match shell.stdin(Stdio::null()).output().await {
        Ok(checked) if checked.status.success() => return Ok(()),
        Ok(checked) => String::from_utf8_lossy(&checked.stderr).trim().to_owned(),
        Err(error) => format!("cannot run {SHELL}: {error}"),
    };
    Err(Fatal::new(Cause::Usage, format!("--on-open: {why}")).about_option("on-open"))
}
