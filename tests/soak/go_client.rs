//! Builds and drives the Go test clients, which use the same libraries as real applications. A
//! client reads one command per line, and responds to each with a line of JSON.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

pub(crate) const ANSWERS_WITHIN: Duration = Duration::from_secs(240);

/// Runs an installation script of this repository, and returns the directory that it prints.
pub(crate) async fn install(script: &str) -> Result<PathBuf> {
    let mut install = Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join(script));
    let child = install.stdout(Stdio::piped()).spawn()?;
    let output = child.wait_with_output().await?;
    ensure!(output.status.success(), "{script}: {}", output.status);
    Ok(String::from_utf8(output.stdout)?.trim_end().into())
}

/// Runs `go` in a directory below `tests/soak`.
pub(crate) async fn go(directory: &str, args: &[&str]) -> Result<()> {
    let soak = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/soak");
    let mut go = Command::new("go");
    go.args(args).env("CGO_ENABLED", "0");
    go.current_dir(soak.join(directory));
    let status = go.status().await.context("run go")?;
    ensure!(status.success(), "go {args:?}: {status}");
    Ok(())
}

#[derive(Debug)]
pub(crate) struct GoClient {
    _child: Child,
    orders: ChildStdin,
    answers: Lines<BufReader<ChildStdout>>,
}

impl GoClient {
    /// Builds the Go module in this directory below `tests/soak`, starts it, and waits until it is
    /// ready.
    pub(crate) async fn start(module: &str, args: &[String]) -> Result<Self> {
        // Go skips the build if the binary is up to date.
        let program = Path::new(env!("CARGO_TARGET_TMPDIR")).join(module.replace('/', "-"));
        let output = program.to_str().context("a path in UTF-8")?;
        go(module, &["build", "-trimpath", "-o", output]).await?;

        let mut command = Command::new(program);
        command.args(args).kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn()?;
        let orders = child.stdin.take().context("stdin")?;
        let answers = BufReader::new(child.stdout.take().context("stdout")?).lines();
        let mut program = Self {
            _child: child,
            orders,
            answers,
        };
        program.answer().await?;
        Ok(program)
    }

    async fn answer(&mut self) -> Result<Value> {
        let line = tokio::time::timeout(ANSWERS_WITHIN, self.answers.next_line()).await??;
        Ok(serde_json::from_str(&line.context("the clients ended")?)?)
    }

    pub(crate) async fn send_command(&mut self, order: &str) -> Result<Value> {
        self.orders
            .write_all(format!("{order}\n").as_bytes())
            .await?;
        self.answer().await.with_context(|| order.to_owned())
    }
}
