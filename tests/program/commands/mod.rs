//! Runs every command that appears in etcd-syncer's messages or documentation, and fails for a
//! command that no test runs. `collect` finds the commands and `shape` normalizes them; `etcdctl`
//! runs those of etcdctl and etcdutl on each etcd version, and `syncer` those of etcd-syncer.

pub(super) mod collect;
mod etcdctl;
mod shape;
mod syncer;
mod with_sites;

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use etcd_syncer_base::command_hints::Connections;
use etcd_syncer_harness::{Binaries, Terminal};

use collect::DocumentedCommand;
use shape::Shape;

/// Runs commands in a terminal and records which ones are covered.
struct Operator<'a> {
    documented: &'a [DocumentedCommand],
    terminal: Terminal,
    /// Adds endpoints and logins to the commands that etcd-syncer builds at run time.
    connections: Connections,
    /// The input for a command's prompts.
    input: String,
    covered: BTreeSet<Shape>,
}

impl<'a> Operator<'a> {
    fn new(
        documented: &'a [DocumentedCommand],
        binaries: &Binaries,
        response: &str,
    ) -> Result<Self> {
        Ok(Self {
            documented,
            terminal: Terminal::new(binaries)?,
            connections: Connections::default(),
            // etcdctl prompts once for the login's password, and twice for a new password.
            input: format!("{response}\n").repeat(3),
            covered: BTreeSet::new(),
        })
    }

    /// Runs a documented command, with the substitutions in `values`, and returns its output.
    async fn run(&mut self, text: &str, values: &[(&str, &str)]) -> Result<String> {
        let command = self.command(text, values)?;
        self.terminal.run(&command, &self.input).await
    }

    /// Builds the command line for a documented command, and marks the command as covered.
    fn command(&mut self, text: &str, values: &[(&str, &str)]) -> Result<String> {
        let same = self.documented.iter().filter(|documented| documented.text == text);
        let documented = same.max_by_key(|documented| documented.built.is_some());
        let documented =
            documented.with_context(|| format!("no message and no page has {text:?}"))?;
        self.covered.insert(documented.shape.clone());
        let mut command = match documented.built.clone() {
            Some(built) => self.connections.connect(built).to_string(),
            None => text.to_owned(),
        };
        for (word, value) in values {
            ensure!(command.contains(word), "no {word:?} in {command:?}");
            command = command.replace(word, value);
        }
        if documented.shape.program == "etcdctl" {
            for example in ["http://10.0.0.1:2379", "http://10.1.0.1:2379"] {
                command = command.replace(example, "$PRIMARY");
            }
        }
        if documented.shape.program == "etcdctl" && !command.contains("--endpoints") {
            // etcdctl's default endpoint could reach an unrelated etcd on this machine.
            command = format!("ETCDCTL_ENDPOINTS=$PRIMARY {command}");
        }
        Ok(command)
    }

    /// Fails if one of the `expected` commands was not run.
    fn assert_covered<'b>(
        &self,
        expected: impl Iterator<Item = &'b DocumentedCommand>,
    ) -> Result<()> {
        let is_covered = |documented: &&DocumentedCommand| {
            self.covered.iter().any(|run| documented.shape.is_covered_by(run))
        };
        let left = expected.filter(|documented| !is_covered(documented));
        let left: Vec<String> = left.map(ToString::to_string).collect();
        ensure!(left.is_empty(), "no test runs\n  {}", left.join("\n  "));
        Ok(())
    }
}
