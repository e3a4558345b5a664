//! A scenario is a shell script that sets up what some pages assume, and runs their steps.
//! `tests/program/manual_steps/shared.sh` describes how to write one.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::output::is_shown;
use super::page::{self, Step};
use crate::{PATIENCE, Version, binary, repository, tools};

pub struct Scenario {
    /// The script, in which each `run_*` line has become calls of the shell function `step`.
    script: String,
    pub steps: Vec<Step>,
}

impl Scenario {
    pub fn read(suite: &str, name: &str) -> Result<Self> {
        let source = page::read(&format!("tests/{suite}/manual_steps/{name}.sh"))?;
        let mut script = String::from(". \"$REPOSITORY/tests/program/manual_steps/shared.sh\"; ");
        let mut steps = Vec::new();
        let mut on_page = Vec::new();
        for line in source.lines() {
            let (directive, arguments) = line.split_once(' ').unwrap_or((line, ""));
            let mut quoted = arguments.splitn(3, '"').skip(1);
            let text = quoted.next().unwrap_or_default();
            let mode = quoted.next().unwrap_or_default();
            let left = on_page
                .iter()
                .filter(|step: &&Step| !step.commands.is_empty() && !steps.contains(*step))
                .cloned();
            let chosen: Vec<Step> = match directive {
                "run_page" => left.collect(),
                "run_section" => left.filter(|step| step.heading == text).collect(),
                "run_block" => left.filter(|step| step.commands.contains(text)).take(1).collect(),
                "page" => {
                    on_page = page::steps(arguments, &page::read(arguments)?);
                    script.push('\n');
                    continue;
                }
                _ => {
                    writeln!(script, "{line}")?;
                    continue;
                }
            };
            ensure!(!chosen.is_empty(), "{name}.sh: no block is left for `{line}`");
            for step in chosen {
                write!(script, "step {} {}{mode}; ", steps.len(), step.place)?;
                steps.push(step);
            }
            script.push('\n');
        }
        Ok(Self { script, steps })
    }

    /// Runs the script, and reports every step whose output is not the one that its page shows.
    pub async fn follow(&self) -> Result<()> {
        self.follow_with_pauses(Duration::ZERO).await
    }

    /// Like [`Self::follow`], for a script that deliberately waits for `pauses` in total.
    pub async fn follow_with_pauses(&self, pauses: Duration) -> Result<()> {
        ensure!(!self.steps.is_empty(), "the scenario runs no step");
        let directory = tempfile::tempdir()?;
        let files = directory.path().join(".steps");
        fs::create_dir(&files)?;
        for (number, step) in self.steps.iter().enumerate() {
            fs::write(files.join(format!("{number}.sh")), &step.commands)?;
        }
        let outcome = run_script(&self.script, directory.path(), 5 * PATIENCE + pauses).await;
        let mut report = String::new();
        for (number, step) in self.steps.iter().enumerate() {
            let Ok(printed) = fs::read_to_string(files.join(format!("{number}.out"))) else {
                writeln!(report, "{} did not finish", step.place)?;
                break;
            };
            if let Some(shown) = &step.shown
                && !is_shown(&printed, shown)
            {
                writeln!(report, "{} shows\n{shown}but prints\n{printed}", step.place)?;
            }
        }
        if let Err(error) = outcome {
            writeln!(report, "{error:#}")?;
        }
        ensure!(report.is_empty(), "{report}");
        Ok(())
    }
}

async fn run_script(script: &str, directory: &Path, limit: Duration) -> Result<()> {
    tools::require(&[
        "root", "age", "curl", "haproxy", "ip", "lz4", "openssl", "python3", "socat",
    ])?;
    let binaries = tokio::task::spawn_blocking(|| Version::V3_6.binaries()).await??;
    let program = Path::new(binary()).parent();
    let directories = [binaries.etcd.parent(), program].into_iter().flatten();
    let path = std::env::var_os("PATH").unwrap_or_default();
    let path = directories.map(Path::to_path_buf).chain(std::env::split_paths(&path));
    let log = directory.join(".steps/errors");
    // In a new PID namespace, all background processes are killed when the script exits.
    let mut command = tokio::process::Command::new("unshare");
    command
        .args(["--net", "--mount", "--pid", "--fork", "--kill-child"])
        .args(["bash", "-c", script])
        .current_dir(directory)
        .env("PATH", std::env::join_paths(path)?)
        .env("REPOSITORY", repository())
        .env("TMPDIR", directory)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(fs::File::create(&log)?)
        .kill_on_drop(true);
    let exited = tokio::time::timeout(limit, command.status()).await;
    let errors = fs::read_to_string(log)?;
    let status = exited.with_context(|| format!("the script timed out: {errors}"))??;
    ensure!(status.success(), "the script failed with {status}: {errors}");
    Ok(())
}
