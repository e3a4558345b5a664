//! Runs a page's commands verbatim in a terminal, and notices any that were left out.

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::{Cluster, PASSWORD, PATIENCE, STREAM, Terminal, eventually, repository};

/// The address that the runbooks use as an example.
const PARIS: &str = "http://10.0.0.1:2379";
const CONFIG: &str = "etcd-syncer.yaml";

pub(super) struct Operator {
    pub(super) terminal: Terminal,
    /// The page's commands that have not been run yet.
    commands: Vec<String>,
}

/// Returns the `sh` code blocks of a page, without their indentation.
pub(super) fn commands(page: &str) -> Result<Vec<String>> {
    let path = repository();
    let text = std::fs::read_to_string(path.join(page))?;
    let mut commands = Vec::new();
    let mut lines = text.lines().map(str::trim);
    while let Some(line) = lines.next() {
        if line == "```sh" {
            let block = lines.by_ref().take_while(|line| *line != "```");
            commands.push(block.collect::<Vec<_>>().join("\n"));
        }
    }
    ensure!(!commands.is_empty(), "{page} shows no command");
    Ok(commands)
}

impl Operator {
    /// The terminal has the etcd programs of `cluster`, and the file `password`.
    pub(super) fn new(cluster: &Cluster, config: &str) -> Result<Self> {
        let mut terminal = Terminal::new(cluster.binaries()?)?;
        std::fs::write(terminal.directory().join("password"), PASSWORD)?;
        std::fs::write(terminal.directory().join(CONFIG), config)?;
        terminal.export("ETCD_SYNCER_CONFIG", CONFIG);
        Ok(Self {
            terminal,
            commands: Vec::new(),
        })
    }

    /// Fails unless the previous page is finished.
    pub(super) fn open(&mut self, page: &str) -> Result<()> {
        self.assert_all_run()?;
        self.commands = commands(page)?;
        Ok(())
    }

    /// Takes the blocks that a scenario of `make soak-kubernetes` follows by their first comment.
    pub(super) fn take_blocks_of(&mut self, scenario: &str) -> Result<()> {
        let path = repository().join(format!("tests/kubernetes/scenarios/{scenario}.sh"));
        let script = std::fs::read_to_string(path)?;
        self.commands.retain(|block| {
            let name = block
                .lines()
                .next()
                .and_then(|line| line.strip_prefix("# "));
            name.is_none_or(|name| !script.contains(&format!("follow \"{name}\"")))
        });
        Ok(())
    }

    /// Runs a command that is in no code block of the page, and confirms its prompt.
    pub(super) async fn enter(&self, command: &str) -> Result<String> {
        self.terminal
            .run(command, &"yes\n".repeat(command.lines().count()))
            .await
    }

    pub(super) async fn repeat_until_success(&self, command: &str) -> Result<String> {
        eventually(command, PATIENCE, async || {
            self.terminal.run(command, "").await
        })
        .await
    }

    /// Runs one of the page's code blocks, and returns its output.
    pub(super) async fn run(&mut self, command: &str) -> Result<String> {
        let command = self.take(command)?;
        self.enter(&command).await
    }

    /// Repeats the page's `etcd-syncer status` until a line of its output matches `pattern`.
    pub(super) async fn wait_for_status(&mut self, pattern: &str) -> Result<()> {
        let status = self.take("etcd-syncer status")?;
        self.repeat_until_success(&format!("{status} | grep '{pattern}'"))
            .await?;
        Ok(())
    }

    /// Runs the page's `etcdctl` command with these `arguments`, and adds the login of `primary`.
    pub(super) async fn run_etcdctl(&mut self, primary: &Cluster, arguments: &str) -> Result<()> {
        let command = self.take(&format!("etcdctl --endpoints {PARIS} {arguments}"))?;
        let login = primary.security().context("no TLS")?.etcdctl_args();
        let command = command
            .replace("STREAM", STREAM)
            .replace(PARIS, &primary.endpoints())
            .replacen(' ', &format!(" {} ", login.join(" ")), 1);
        self.terminal.run(&command, "").await?;
        Ok(())
    }

    pub(super) fn keep_only(&mut self, is_kept: impl Fn(&str) -> bool) {
        self.commands.retain(|command| is_kept(command));
    }

    pub(super) fn take(&mut self, command: &str) -> Result<String> {
        let position = self.commands.iter().position(|listed| listed == command);
        let position =
            position.with_context(|| format!("{command:?} is not in {:?}", self.commands))?;
        Ok(self.commands.remove(position))
    }

    pub(super) fn assert_all_run(&self) -> Result<()> {
        ensure!(self.commands.is_empty(), "never run: {:?}", self.commands);
        Ok(())
    }
}
