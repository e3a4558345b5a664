//! Runs shell commands in a pseudo-terminal, for tests that follow the documentation or respond to
//! prompts as an operator would.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use tokio::io::AsyncWriteExt as _;

use super::binaries::Binaries;
use super::process::Process;
use super::test_dir::TestDir;

/// A terminal with its own working directory, and with `etcd-syncer` and one version of etcd in its
/// `PATH`.
#[derive(Debug)]
pub struct Terminal {
    directory: TestDir,
    path: OsString,
    variables: Vec<(String, String)>,
}

impl Terminal {
    /// Creates a terminal that inherits this process's environment.
    pub fn new(binaries: &Binaries) -> Result<Self> {
        super::tools::require(&["script"])?;
        let programs = [Path::new(super::binary_under_test::binary()), &binaries.etcd];
        let directories = programs.into_iter().filter_map(Path::parent);
        let path = std::env::var_os("PATH").context("PATH is not set")?;
        let directories = directories.map(PathBuf::from).chain(std::env::split_paths(&path));
        Ok(Self {
            directory: TestDir::new("terminal")?,
            path: std::env::join_paths(directories)?,
            // The terminal of the test run may be one without colours.
            variables: vec![("TERM".to_owned(), "xterm".to_owned())],
        })
    }

    /// Sets an environment variable for subsequent commands.
    pub fn export(&mut self, name: &str, value: impl Into<String>) {
        self.variables.push((name.to_owned(), value.into()));
    }

    /// Lets subsequent commands find the programs in this directory.
    pub fn prepend_to_path(&mut self, directory: &Path) -> Result<()> {
        let others = std::env::split_paths(&self.path);
        self.path = std::env::join_paths([directory.to_owned()].into_iter().chain(others))?;
        Ok(())
    }

    /// The working directory of the commands.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Starts a command in the background. Its output goes to `log` in the working directory.
    pub fn start(&self, command: &str) -> Result<Process> {
        let mut shell = std::process::Command::new("bash");
        shell
            .args(["-c", &format!("exec {command}")])
            .current_dir(self.directory())
            .env("PATH", &self.path)
            .envs(self.variables());
        Process::spawn(command, shell, &self.directory().join("log"))
    }

    fn variables(&self) -> impl Iterator<Item = (&str, &str)> {
        let variables = self.variables.iter();
        variables.map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// Runs the first command of etcd-syncer in `printed` that has all of `words`, and confirms it.
    pub async fn paste(&self, printed: &str, words: &[&str]) -> Result<String> {
        let mut commands =
            printed.split(['`', '\n']).filter_map(|part| Some(&part[part.find("etcd-syncer ")?..]));
        let has = |command: &str, word: &str| command.split(' ').any(|argument| argument == word);
        let command = commands.find(|command| words.iter().all(|word| has(command, word)));
        let command = command.with_context(|| format!("no command with {words:?} in {printed}"))?;
        self.run(command, "yes\n").await
    }

    /// Runs a shell script with `typed` as its input, and returns its output. Fails, with the
    /// output, as soon as a command fails.
    pub async fn run(&self, script: &str, typed: &str) -> Result<String> {
        // Passing `script` in a variable avoids quoting it.
        let mut shell = tokio::process::Command::new("script")
            .args(["-qec", "bash -ec \"$TYPED\"", "/dev/null"])
            .current_dir(self.directory())
            .env("TYPED", script)
            .env("PATH", &self.path)
            .envs(self.variables())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .context("run script")?;
        // Keep stdin open until the script exits: closing it would hang up the terminal.
        let mut keyboard = shell.stdin.take().context("a keyboard")?;
        match keyboard.write_all(typed.as_bytes()).await {
            // A command that reads no input may have exited already.
            Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => {}
            written => written?,
        }
        let output = shell.wait_with_output().await?;
        let shown = String::from_utf8_lossy(&output.stdout).into_owned();
        ensure!(output.status.success(), "{script}: {}\n{shown}", output.status);
        Ok(shown)
    }
}
