//! Builds and drives the Go test clients, which use the same libraries as real applications. A
//! client reads one command per line, and responds to each with a line of JSON.

use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

use super::repository::repository;

pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(240);

/// Runs an installation script of this repository, and returns the directory that it prints.
pub async fn install(script: &'static str) -> Result<PathBuf> {
    let installing = tokio::task::spawn_blocking(|| super::tools::run_script(script, &[]));
    Ok(installing.await??.into())
}

/// Runs `go` in a directory below `tests/soak`.
pub async fn go(directory: &str, args: &[&str]) -> Result<()> {
    super::tools::require(&["go"])?;
    let soak = repository().join("tests/soak");
    let mut go = Command::new("go");
    go.args(args).env("CGO_ENABLED", "0");
    go.current_dir(soak.join(directory));
    let status = go.status().await.context("run go")?;
    ensure!(status.success(), "go {args:?}: {status}");
    Ok(())
}

pub struct Built {
    pub program: PathBuf,
    /// A binary cannot be started while another test's build writes it.
    lock: std::fs::File,
}

/// Builds the Go module in this directory below `tests/soak`, unless its binary is up to date.
pub async fn build(module: &str) -> Result<Built> {
    let program = repository().join("target/go").join(module.replace('/', "-"));
    std::fs::create_dir_all(program.parent().context("no directory")?)?;
    let lock = std::fs::File::create(program.with_extension("lock"))?;
    let lock = tokio::task::spawn_blocking(|| lock.lock().map(|()| lock)).await??;
    let output = program.to_str().context("a path in UTF-8")?;
    go(module, &["build", "-trimpath", "-o", output]).await?;
    Ok(Built { program, lock })
}

#[derive(Debug)]
pub struct GoClient {
    _child: Child,
    stdin: ChildStdin,
    stdout: Lines<BufReader<ChildStdout>>,
}

impl GoClient {
    /// Builds the Go module in this directory below `tests/soak`, starts it, and waits until it is
    /// ready.
    pub async fn start(module: &str, args: &[String]) -> Result<Self> {
        let Built { program, lock } = build(module).await?;
        let mut command = Command::new(program);
        command.args(args).kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn()?;
        drop(lock);
        let stdin = child.stdin.take().context("stdin")?;
        let stdout = BufReader::new(child.stdout.take().context("stdout")?).lines();
        let mut program = Self { _child: child, stdin, stdout };
        program.read_response().await?;
        Ok(program)
    }

    async fn read_response(&mut self) -> Result<Value> {
        let line = tokio::time::timeout(RESPONSE_TIMEOUT, self.stdout.next_line()).await??;
        Ok(serde_json::from_str(&line.context("the Go client exited")?)?)
    }

    pub async fn send_command(&mut self, command: &str) -> Result<Value> {
        self.stdin.write_all(format!("{command}\n").as_bytes()).await?;
        self.read_response().await.with_context(|| command.to_owned())
    }
}
