//! Runs etcd-syncer's one-shot subcommands, such as `check`, `switch` and `promote`, against a test
//! standby. Can also kill or block a subcommand at each of its steps.

use std::collections::BTreeSet;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::{Output, Stdio};

use anyhow::{Context, Result, ensure};
use rustix::pipe::{PipeFlags, fcntl_setpipe_size, pipe_with};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, BufReader, Lines};
use tokio::net::unix::pipe;
use tokio::process::{Child, Command};

use super::binaries::Version;
use super::cluster::Cluster;
use super::secured_cluster::PASSWORD;

/// The default stream name in tests.
pub const STREAM: &str = "test";

/// Builds an `etcd-syncer` command for the default stream, with credentials for `standby`.
fn program(subcommand: &str, standby: &Cluster, args: &[&str]) -> Result<Command> {
    program_via(&standby.client_endpoints(), subcommand, standby, args)
}

fn program_via(
    urls: &[String],
    subcommand: &str,
    standby: &Cluster,
    args: &[&str],
) -> Result<Command> {
    let mut command = Command::new(super::syncer::binary());
    command
        .args([subcommand, "--stream", STREAM])
        .args(["--standby-endpoints", &urls.join(",")]);
    if let Some(security) = standby.security() {
        command.args(security.standby_args()?);
        let password = security.password();
        command.envs(password.map(|word| ("ETCD_SYNCER_STANDBY_PASSWORD", word)));
    }
    command.args(args).kill_on_drop(true);
    Ok(command)
}

/// Runs a subcommand and returns its output, whatever its exit code.
pub async fn command(subcommand: &str, standby: &Cluster, args: &[&str]) -> Result<Output> {
    let output = program(subcommand, standby, args)?.output().await;
    output.with_context(|| format!("run etcd-syncer {subcommand}"))
}

/// Runs a switchover subcommand repeatedly, and kills it whenever it prints a step for the first
/// time, until a run completes. Returns the steps with their digits removed.
///
/// # Errors
/// If the subcommand fails. The error includes its stderr.
pub async fn run_killed_at_each_step(
    subcommand: &str,
    standby: &Cluster,
    args: &[&str],
) -> Result<BTreeSet<String>> {
    let mut steps = BTreeSet::new();
    'running: loop {
        let (heard, said) = narrow_pipe()?;
        let mut running = {
            let mut program = program(subcommand, standby, args)?;
            program.arg("--verbose");
            program.stdout(Stdio::null()).stderr(said).spawn()?
        };
        let (mut lines, mut all) = (BufReader::new(heard).lines(), Vec::new());
        while let Some(line) = lines.next_line().await? {
            all.push(line.clone());
            let Some((_, step)) = line.split_once(" s  ") else {
                continue;
            };
            let step = step.chars().filter(|letter| !letter.is_ascii_digit());
            if steps.insert(step.collect()) {
                running.kill().await?;
                continue 'running;
            }
        }
        let status = running.wait().await?;
        ensure!(
            status.success(),
            "{subcommand} {args:?}: {status}, {all:#?}"
        );
        return Ok(steps);
    }
}

/// A running switchover subcommand that blocks on its stderr until the test reads the next step.
#[derive(Debug)]
pub struct BlockedCommand {
    running: Child,
    lines: Lines<BufReader<pipe::Receiver>>,
    said: String,
}

/// Starts a subcommand and reads its stderr up to `step`. Fails if the subcommand exits earlier.
pub async fn run_until_step(
    subcommand: &str,
    standby: &Cluster,
    args: &[&str],
    step: &str,
) -> Result<BlockedCommand> {
    run_until_step_with(subcommand, standby, args, &[], step).await
}

/// Like `halfway`, with additional environment variables.
pub async fn run_until_step_with(
    subcommand: &str,
    standby: &Cluster,
    args: &[&str],
    envs: &[(&str, &std::ffi::OsStr)],
    step: &str,
) -> Result<BlockedCommand> {
    let (heard, said) = narrow_pipe()?;
    let mut program = program(subcommand, standby, args)?;
    program.arg("--verbose").envs(envs.iter().copied());
    let running = program.stdout(Stdio::null()).stderr(said).spawn()?;
    drop(program);
    let mut halfway = BlockedCommand {
        running,
        lines: BufReader::new(heard).lines(),
        said: String::new(),
    };
    while !halfway.said.contains(step) {
        let line = halfway.lines.next_line().await?;
        let line = line.with_context(|| format!("no {step:?}: {}", halfway.said))?;
        halfway.said += &line;
    }
    Ok(halfway)
}

impl BlockedCommand {
    /// Lets the subcommand run to its end. Returns whether it succeeded, and its complete stderr.
    pub async fn finish(mut self) -> Result<(bool, String)> {
        while let Some(line) = self.lines.next_line().await? {
            self.said += &line;
        }
        Ok((self.running.wait().await?.success(), self.said))
    }
}

/// Runs a subcommand with `--json` and returns its report. Fails unless the subcommand succeeds.
pub async fn report(subcommand: &str, standby: &Cluster, args: &[&str]) -> Result<Value> {
    report_via(&standby.client_endpoints(), subcommand, standby, args).await
}

/// Like `report`, but through other URLs of the standby, such as a load balancer's.
pub async fn report_via(
    urls: &[String],
    subcommand: &str,
    standby: &Cluster,
    args: &[&str],
) -> Result<Value> {
    let mut program = program_via(urls, subcommand, standby, args)?;
    let output = program.arg("--json").output().await;
    let output = output.with_context(|| format!("run etcd-syncer {subcommand}"))?;
    ensure!(output.status.success(), "{args:?}: {output:?}");
    serde_json::from_slice(&output.stdout).with_context(|| format!("{output:?}"))
}

/// Runs, verbatim and in a shell, each etcd or etcd-syncer command that `message` quotes in
/// backticks.
///
/// # Errors
/// If the message contains no command, or a command fails.
pub async fn run_quoted_commands(message: &str) -> Result<()> {
    let commands = message.split('`').skip(1).step_by(2);
    let commands: Vec<&str> = commands.filter(|named| named.starts_with("etcd")).collect();
    ensure!(!commands.is_empty(), "no command in {message:?}");
    let ours = Path::new(super::syncer::binary());
    let etcdctl = Version::V3_7.binaries()?.etcdctl;
    let directories = [ours, &etcdctl].map(Path::parent);
    let directories = directories.into_iter().flatten().map(Path::to_owned);
    let path = std::env::var_os("PATH").unwrap_or_default();
    let path = std::env::join_paths(directories.chain(std::env::split_paths(&path)))?;
    for command in commands {
        let mut shell = Command::new("sh");
        shell.args(["-c", command]).env("PATH", &path);
        // On a terminal, etcdctl would prompt for the password.
        shell.env("ETCDCTL_PASSWORD", PASSWORD);
        // Messages never contain passwords, so the operator has to set this variable.
        if command.contains("--standby-user=") && !command.contains("--standby-password-file=") {
            shell.env("ETCD_SYNCER_STANDBY_PASSWORD", PASSWORD);
        }
        let output = shell.kill_on_drop(true).output().await?;
        ensure!(output.status.success(), "{command}: {output:?}");
    }
    Ok(())
}

/// Creates a pipe that buffers a single write, so that the writer blocks instead of getting ahead
/// of the reader.
fn narrow_pipe() -> Result<(pipe::Receiver, OwnedFd)> {
    let (heard, said) = pipe_with(PipeFlags::CLOEXEC | PipeFlags::DIRECT)?;
    fcntl_setpipe_size(&said, 1)?;
    Ok((pipe::Receiver::from_owned_fd(heard)?, said))
}
