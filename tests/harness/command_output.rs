//! What a finished command has printed, and the assertions on how it ended.

use std::fmt;
use std::process::{Command, Output};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::identifiers::error_id;

/// The result of every command that a test runs. A failed assertion shows all of it.
pub struct CommandOutput {
    /// `None` if a signal has killed the command.
    pub code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
    command_line: String,
}

impl CommandOutput {
    /// Fails unless both outputs are UTF-8.
    pub fn new(command: &Command, output: Output) -> Result<Self> {
        let command_line = command_line(command);
        let text = |bytes| {
            String::from_utf8(bytes).with_context(|| format!("`{command_line}` printed no text"))
        };
        let (stdout, stderr) = (text(output.stdout)?, text(output.stderr)?);
        Ok(Self { code: output.status.code(), stdout, stderr, command_line })
    }

    pub fn is_success(&self) -> bool {
        self.code == Some(0)
    }

    /// Stdout, followed by stderr.
    pub fn printed(&self) -> String {
        format!("{}{}", self.stdout, self.stderr)
    }

    /// Parses stdout, whatever the exit code.
    pub fn json(&self) -> Result<Value> {
        serde_json::from_str(&self.stdout).with_context(|| format!("no JSON from {self:?}"))
    }

    /// The stdout of a command that must have succeeded.
    pub fn into_stdout(self) -> Result<String> {
        self.assert_success()?;
        Ok(self.stdout)
    }

    pub fn assert_success(&self) -> Result<()> {
        self.assert_code(0)
    }

    /// For a move that a test's clients follow only afterwards. It must have opened the standby,
    /// and may have found those clients on the old primary.
    pub fn assert_opened(&self) -> Result<()> {
        if self.is_success() {
            return Ok(());
        }
        self.assert_error(1, "clients-not-moved")
    }

    /// The JSON report of such a move.
    pub fn opened_report(&self) -> Result<Value> {
        self.assert_opened()?;
        self.json()
    }

    /// Accepts any exit code but 0.
    pub fn assert_failure(&self) -> Result<()> {
        ensure!(self.code.is_some_and(|code| code != 0), "expected a failure of {self:?}");
        Ok(())
    }

    pub fn assert_code(&self, code: i32) -> Result<()> {
        ensure!(self.code == Some(code), "expected exit code {code} from {self:?}");
        Ok(())
    }

    /// Requires this exit code, and this identifier of the last error.
    pub fn assert_error(&self, code: i32, id: &str) -> Result<()> {
        ensure!(error_id(&self.stderr) == Some(id), "expected error {id} from {self:?}");
        self.assert_code(code)
    }
}

impl fmt::Debug for CommandOutput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { code, stdout, stderr, command_line } = self;
        write!(f, "`{command_line}`, exit code {code:?}\nstdout:\n{stdout}\nstderr:\n{stderr}")
    }
}

fn command_line(command: &Command) -> String {
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    Vec::from_iter(words.map(|word| word.to_string_lossy())).join(" ")
}

fn finished(command: &Command, output: std::io::Result<Output>) -> Result<CommandOutput> {
    let output = output.with_context(|| format!("cannot run `{}`", command_line(command)))?;
    CommandOutput::new(command, output)
}

/// Runs a command to its end, whatever its exit code.
pub trait Capture {
    fn capture(&mut self) -> impl Future<Output = Result<CommandOutput>> + Send;
}

impl Capture for tokio::process::Command {
    async fn capture(&mut self) -> Result<CommandOutput> {
        let output = self.output().await;
        finished(self.as_std(), output)
    }
}

/// Like [`Capture`], outside a runtime.
pub trait CaptureBlocking {
    fn capture_blocking(&mut self) -> Result<CommandOutput>;
}

impl CaptureBlocking for Command {
    fn capture_blocking(&mut self) -> Result<CommandOutput> {
        let output = self.output();
        finished(self, output)
    }
}
