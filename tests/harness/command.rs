//! Subcommands of the program that end by themselves.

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
use super::security::PASSWORD;

/// The name of the stream, unless a test chooses another.
pub const STREAM: &str = "test";

/// `etcd-syncer` for the stream of the harness, with what lets it into `standby`.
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

/// Runs it.
///
/// # Errors
/// If it can't be run.
pub async fn command(subcommand: &str, standby: &Cluster, args: &[&str]) -> Result<Output> {
    let output = program(subcommand, standby, args)?.output().await;
    output.with_context(|| format!("run etcd-syncer {subcommand}"))
}

/// Runs a verb of a switch-over again and again, and kills it after each step that it says for the
/// first time, until it gets to the end. Returns the steps, without numbers.
///
/// # Errors
/// If it fails, with what it said.
pub async fn interrupted(
    subcommand: &str,
    standby: &Cluster,
    args: &[&str],
) -> Result<BTreeSet<String>> {
    let mut steps = BTreeSet::new();
    'running: loop {
        let (heard, said) = narrow_pipe()?;
        let mut running = {
            let mut program = program(subcommand, standby, args)?;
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

/// A verb of a switch-over that waits until somebody hears its next step.
#[derive(Debug)]
pub struct Halfway {
    running: Child,
    lines: Lines<BufReader<pipe::Receiver>>,
    said: String,
}

/// Runs it until it has said this step.
///
/// # Errors
/// If it ends before, with what it said.
pub async fn halfway(
    subcommand: &str,
    standby: &Cluster,
    args: &[&str],
    step: &str,
) -> Result<Halfway> {
    halfway_with(subcommand, standby, args, &[], step).await
}

/// The same with these environment variables.
///
/// # Errors
/// If it ends before, with what it said.
pub async fn halfway_with(
    subcommand: &str,
    standby: &Cluster,
    args: &[&str],
    envs: &[(&str, &std::ffi::OsStr)],
    step: &str,
) -> Result<Halfway> {
    let (heard, said) = narrow_pipe()?;
    let mut program = program(subcommand, standby, args)?;
    program.envs(envs.iter().copied());
    let running = program.stdout(Stdio::null()).stderr(said).spawn()?;
    drop(program);
    let mut halfway = Halfway {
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

impl Halfway {
    /// Hears it out: whether it succeeded, and all that it said.
    ///
    /// # Errors
    /// If it cannot be heard.
    pub async fn finish(mut self) -> Result<(bool, String)> {
        while let Some(line) = self.lines.next_line().await? {
            self.said += &line;
        }
        Ok((self.running.wait().await?.success(), self.said))
    }
}

/// The same with `--json`, which must succeed; its report.
///
/// # Errors
/// If it fails, with what it said.
pub async fn report(subcommand: &str, standby: &Cluster, args: &[&str]) -> Result<Value> {
    report_via(&standby.client_endpoints(), subcommand, standby, args).await
}

/// The same through other URLs of the standby, such as a load balancer's.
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

/// Types each command of etcd and of the program that a message names, as it stands there.
///
/// # Errors
/// If it names none, or one fails.
pub async fn paste(message: &str) -> Result<()> {
    let commands = message.split('`').skip(1).step_by(2);
    let commands: Vec<&str> = commands.filter(|named| named.starts_with("etcd")).collect();
    ensure!(!commands.is_empty(), "no command in {message:?}");
    let ours = Path::new(env!("CARGO_BIN_EXE_etcd-syncer"));
    let etcdctl = Version::V3_7.binaries()?.etcdctl;
    let folders = [ours, &etcdctl].map(Path::parent);
    let folders = folders.into_iter().flatten().map(Path::to_owned);
    let path = std::env::var_os("PATH").unwrap_or_default();
    let path = std::env::join_paths(folders.chain(std::env::split_paths(&path)))?;
    for command in commands {
        let mut shell = Command::new("sh");
        shell.args(["-c", command]).env("PATH", &path);
        // Asked for on a terminal.
        shell.env("ETCDCTL_PASSWORD", PASSWORD);
        // No message has a password, so the operator sets it as the process had it.
        if command.contains("--standby-user=") && !command.contains("--standby-password-file=") {
            shell.env("ETCD_SYNCER_STANDBY_PASSWORD", PASSWORD);
        }
        let output = shell.kill_on_drop(true).output().await?;
        ensure!(output.status.success(), "{command}: {output:?}");
    }
    Ok(())
}

/// Holds what one write says: whoever says more waits until that was heard, and does not get ahead.
fn narrow_pipe() -> Result<(pipe::Receiver, OwnedFd)> {
    let (heard, said) = pipe_with(PipeFlags::CLOEXEC | PipeFlags::DIRECT)?;
    fcntl_setpipe_size(&said, 1)?;
    Ok((pipe::Receiver::from_owned_fd(heard)?, said))
}
