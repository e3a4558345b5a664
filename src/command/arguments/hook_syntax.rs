//! Checks the operator's `--on-open` command without running it.

use std::process::Stdio;

use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::Escape as _;
use etcd_syncer_config::Hook;
use tokio::process::Command;

pub const SHELL: &str = "/bin/sh";

/// Fails if there is no shell, or the command has a syntax error. Does not run the command.
pub async fn check_hook(hook: &Hook) -> Result<(), Fatal> {
    let mut shell = Command::new(SHELL);
    shell.args(["-n", "-c", "--", &hook.command]);
    let why = match shell.stdin(Stdio::null()).output().await {
        Ok(checked) if checked.status.success() => return Ok(()),
        // bash repeats the command in a second line.
        Ok(checked) => String::from_utf8_lossy(&checked.stderr).lines().take(1).collect(),
        Err(error) => format!("cannot run {SHELL}: {error}"),
    };
    Err(fatal![Cause::Usage, "--on-open: {why}"].about_option("on-open"))
}

/// Fails if this user cannot run the program with which the command starts.
pub async fn check_program(hook: &Hook) -> Result<(), Fatal> {
    let Some(program) = Hook::program_of(&hook.command) else {
        return Ok(());
    };
    let script = r#"case $1 in */*) test -f "$1" && test -x "$1" ;; *) command -v -- "$1" ;; esac"#;
    let mut shell = Command::new(SHELL);
    shell.args(["-c", script, SHELL, program]);
    let why = match shell.stdin(Stdio::null()).output().await {
        Ok(checked) if checked.status.success() => return Ok(()),
        Ok(_) => {
            format!("{} does not exist on this host, or is not executable", program.in_quotes())
        }
        Err(error) => format!("cannot run {SHELL}: {error}"),
    };
    Err(fatal![Cause::Usage, "--on-open: {why}"].about_option("on-open"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_program_that_certainly_cannot_run_is_an_error() {
        let without_mode = tempfile::NamedTempFile::new().unwrap();
        for (command, can_run) in [
            ("/bin/sh script.sh", true),
            ("sh -c missing", true),
            ("if true; then cd /; fi", true),
            ("NAME=value missing", true),
            ("$HOME/missing", true),
            ("/missing/$ON_OPEN_SITE.sh", true),
            ("missing () { true; }; missing", true),
            ("/missing/on-open.sh", false),
            (" missing-program --flag; true", false),
            ("/bin", false),
            (without_mode.path().to_str().unwrap(), false),
        ] {
            let hook = Hook { command: command.to_owned(), timeout: std::time::Duration::ZERO };
            assert_eq!(check_program(&hook).await.is_ok(), can_run, "{command}");
        }
    }
}
