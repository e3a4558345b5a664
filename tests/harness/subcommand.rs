//! Runs etcd-syncer's one-shot subcommands, such as `check`, `switch` and `promote`, against a test
//! standby. Can also kill or block a subcommand at each of its steps.

use std::collections::BTreeSet;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, Result, bail, ensure};
use rustix::pipe::{PipeFlags, fcntl_setpipe_size, pipe_with};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::NamedTempFile;
use tokio::io::{AsyncBufReadExt as _, BufReader, Lines};
use tokio::net::unix::pipe;
use tokio::process::{Child, Command};

use super::binaries::Version;
use super::cluster::Cluster;
use super::command_output::{Capture as _, CommandOutput};
use super::identifiers::{ERROR_PREFIX, trailing_id};
use super::secured_cluster::PASSWORD;

/// The default stream name in tests.
pub const STREAM: &str = "test";
/// The variable that sets how far a promotion raises the standby's raft index and revision beyond
/// the primary's.
pub const SMALL_MARGIN: [(&str, &str); 1] = [("ETCD_SYNCER_TEST_MARGIN", "200")];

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
    let mut command = connected(urls, &[subcommand, "--stream", STREAM], standby)?;
    command.args(args);
    Ok(command)
}

/// Builds a command from `args` and the options that connect to `standby` at `urls`.
fn connected(urls: &[String], args: &[&str], standby: &Cluster) -> Result<Command> {
    let mut command = Command::new(super::binary_under_test::binary());
    command.args(args).args(["--standby-endpoints", &urls.join(",")]);
    if let Some(security) = standby.security() {
        command.args(security.standby_args()?);
        let password = security.password();
        command.envs(password.map(|word| ("ETCD_SYNCER_STANDBY_PASSWORD", word)));
    }
    if !standby.flags.has_real_margins {
        command.envs(SMALL_MARGIN);
    }
    command.kill_on_drop(true);
    Ok(command)
}

/// Like [`command`], without `--stream`. The subcommand is the first of `args`.
pub async fn command_without_stream(standby: &Cluster, args: &[&str]) -> Result<CommandOutput> {
    let mut command = connected(&standby.client_endpoints(), args, standby)?;
    command.capture().await
}

/// Runs a subcommand and returns its output, whatever its exit code.
pub async fn command(subcommand: &str, standby: &Cluster, args: &[&str]) -> Result<CommandOutput> {
    program(subcommand, standby, args)?.capture().await
}

/// Like [`command`], but through other URLs of the standby.
pub async fn command_via(
    urls: &[String],
    subcommand: &str,
    standby: &Cluster,
    args: &[&str],
) -> Result<CommandOutput> {
    program_via(urls, subcommand, standby, args)?.capture().await
}

/// Runs a confirmed `resync`, and discards the copy of the standby that it saves.
pub async fn run_resync(standby: &Cluster) -> Result<CommandOutput> {
    let directory = tempfile::tempdir()?;
    program("resync", standby, &["--yes"])?.current_dir(directory.path()).capture().await
}

/// Runs a switchover subcommand repeatedly, and kills it whenever it prints a step for the first
/// time, until a run completes. Returns the identifiers of the steps.
///
/// # Errors
/// If the subcommand fails. The error includes its stderr.
pub async fn run_killed_at_each_step(
    subcommand: &str,
    standby: &Cluster,
    args: &[&str],
) -> Result<BTreeSet<String>> {
    BlockedCommand::kill_at_each_step(|| BlockedCommand::start(program(subcommand, standby, args)?))
        .await
}

/// A running switchover subcommand that blocks on its stderr until the test reads the next step.
#[derive(Debug)]
pub struct BlockedCommand {
    command: Command,
    child: Child,
    stdout: NamedTempFile,
    lines: Lines<BufReader<pipe::Receiver>>,
    stderr: String,
}

/// Starts a subcommand and reads its stderr up to the step with the identifier `step`. Fails if the
/// subcommand exits earlier.
pub async fn run_until_step(
    subcommand: &str,
    standby: &Cluster,
    args: &[&str],
    step: &str,
) -> Result<BlockedCommand> {
    run_until_step_with(subcommand, standby, args, &[], step).await
}

/// Like [`run_until_step`], with additional environment variables.
pub async fn run_until_step_with(
    subcommand: &str,
    standby: &Cluster,
    args: &[&str],
    envs: &[(&str, &std::ffi::OsStr)],
    step: &str,
) -> Result<BlockedCommand> {
    let mut program = program(subcommand, standby, args)?;
    program.envs(envs.iter().copied());
    BlockedCommand::start(program)?.until_step(step).await
}

impl BlockedCommand {
    pub(super) fn start(mut command: Command) -> Result<Self> {
        let (reader, writer) = narrow_pipe()?;
        let stdout = NamedTempFile::new()?;
        let child = command.arg("--verbose").stdout(stdout.reopen()?).stderr(writer).spawn()?;
        // Only the child may keep the pipe open for writing.
        command.stderr(Stdio::null());
        let lines = BufReader::new(reader).lines();
        Ok(Self { command, child, stdout, lines, stderr: String::new() })
    }

    pub(super) async fn kill_at_each_step(
        start: impl Fn() -> Result<Self>,
    ) -> Result<BTreeSet<String>> {
        let mut steps = BTreeSet::new();
        'restart: loop {
            let mut command = start()?;
            while let Some(step) = command.next_step().await? {
                if steps.insert(step) {
                    command.child.kill().await?;
                    continue 'restart;
                }
            }
            command.finish().await?.assert_opened()?;
            return Ok(steps);
        }
    }

    /// Returns the identifier of the next step, or `None` if the subcommand has exited.
    pub async fn next_step(&mut self) -> Result<Option<String>> {
        while let Some(line) = self.lines.next_line().await? {
            self.stderr += &line;
            self.stderr.push('\n');
            if let Some(id) = trailing_id(&line).filter(|_| !line.starts_with(ERROR_PREFIX)) {
                return Ok(Some(id.to_owned()));
            }
        }
        Ok(None)
    }

    /// Reads up to the step with this identifier. Fails if the subcommand exits earlier.
    pub async fn until_step(mut self, step: &str) -> Result<Self> {
        while let Some(id) = self.next_step().await? {
            if id == step {
                return Ok(self);
            }
        }
        bail!("the subcommand exited before step {step}: {}", self.stderr)
    }

    /// Kills the subcommand with SIGKILL, and waits for it to exit.
    pub async fn kill(mut self) -> Result<()> {
        Ok(self.child.kill().await?)
    }

    /// Sends SIGINT, as Ctrl-C does.
    pub fn interrupt(&self) -> Result<()> {
        self.signal(Signal::INT)
    }

    pub(super) fn signal(&self, signal: Signal) -> Result<()> {
        let pid = self.child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        Ok(kill_process(pid.context("the subcommand has exited")?, signal)?)
    }

    /// Lets the subcommand run to its end, and returns its complete output.
    pub async fn finish(mut self) -> Result<CommandOutput> {
        while self.next_step().await?.is_some() {}
        let status = self.child.wait().await?;
        let stdout = std::fs::read(&self.stdout)?;
        let output = std::process::Output { status, stdout, stderr: self.stderr.into_bytes() };
        CommandOutput::new(self.command.as_std(), output)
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
    let output = program.arg("--json").capture().await?;
    output.assert_success()?;
    output.json()
}

/// Runs, verbatim and in a shell, each etcd or etcd-syncer command that `message` quotes in
/// backticks.
///
/// # Errors
/// If the message contains no command, or a command fails.
pub async fn run_quoted_commands(message: &str) -> Result<()> {
    let commands = message.split('`').skip(1).step_by(2);
    let commands: Vec<&str> = commands.filter(|quoted| quoted.starts_with("etcd")).collect();
    ensure!(!commands.is_empty(), "no command in {message:?}");
    let program = Path::new(super::binary_under_test::binary());
    let etcdctl = Version::V3_7.binaries()?.etcdctl;
    let directories = [program, &etcdctl].map(Path::parent);
    let directories = directories.into_iter().flatten().map(Path::to_owned);
    let path = std::env::var_os("PATH").unwrap_or_default();
    let path = std::env::join_paths(directories.chain(std::env::split_paths(&path)))?;
    let directory = tempfile::tempdir()?;
    for command in commands {
        let mut shell = Command::new("sh");
        // There is no terminal, and `resync` saves a file in the current directory.
        let answer = if command.starts_with("etcd-syncer resync") { " --yes" } else { "" };
        shell.args(["-c", &format!("{command}{answer}")]).env("PATH", &path);
        shell.current_dir(directory.path());
        // On a terminal, etcdctl would prompt for the password.
        shell.env("ETCDCTL_PASSWORD", PASSWORD);
        // Messages never contain passwords, so the operator has to set this variable.
        if command.contains("--standby-user=") && !command.contains("--standby-password-file=") {
            shell.env("ETCD_SYNCER_STANDBY_PASSWORD", PASSWORD);
        }
        shell.kill_on_drop(true).capture().await?.assert_success()?;
    }
    Ok(())
}

/// Creates a pipe that buffers a single write, so that the writer blocks instead of getting ahead
/// of the reader.
fn narrow_pipe() -> Result<(pipe::Receiver, OwnedFd)> {
    let (reader, writer) = pipe_with(PipeFlags::CLOEXEC | PipeFlags::DIRECT)?;
    fcntl_setpipe_size(&writer, 1)?;
    Ok((pipe::Receiver::from_owned_fd(reader)?, writer))
}
