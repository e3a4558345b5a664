//! Does what the runbook and the output of `history` and `undo` tell an operator to do.

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::{Archive, CommandOutput, STREAM, program};

use super::case::{Accident, Case, Source};
use super::control_plane::{ControlPlane, printed_commands};
use super::kubelet::Kubelet;

pub(super) const NIGHTLY: &str = "nightly.db";
pub(super) const AFTERWARDS: &str = "afterwards.db";

pub(super) struct Operator<'a> {
    pub(super) plane: &'a ControlPlane,
    pub(super) archive: &'a Archive,
    pub(super) kubelet: &'a Kubelet,
    /// The last revision before the accidents.
    pub(super) good_revision: i64,
}

pub(super) struct Attempt {
    /// Everything that the commands have printed.
    pub(super) transcript: String,
    /// True if `undo` has advised deleting the workload first.
    pub(super) is_refused: bool,
}

impl Operator<'_> {
    async fn run(&self, line: &str) -> Result<CommandOutput> {
        let args = Vec::from_iter(line.split(' ').skip(1));
        program::run(self.plane.terminal.directory(), &args, &[]).await
    }

    async fn undo_commands(&self, case: &Case) -> Result<Vec<String>> {
        let source = match case.source {
            Source::Archive => format!("--archive={} --stream={STREAM}", self.archive.url),
            Source::Nightly => format!("--snapshot={NIGHTLY}"),
            Source::Afterwards => format!("--snapshot={AFTERWARDS}"),
        };
        let endpoints = self.plane.etcd.endpoints();
        let options =
            format!("{source} --namespace={} --primary-endpoints={endpoints}", case.namespace);
        let is_deletion = matches!(case.accident, Accident::Deleted | Accident::Terminating);
        let until = format!("--until-revision={}", self.good_revision);
        let undo = match case.source {
            Source::Nightly if is_deletion => format!("etcd-syncer undo {options}"),
            _ if is_deletion => {
                let history = self.run(&format!("etcd-syncer history {options}")).await?;
                let history = history.into_stdout()?;
                let commands = printed_commands(&history, "etcd-syncer undo");
                ensure!(!commands.is_empty(), "no command in {history}");
                return Ok(commands.into_iter().map(str::to_owned).collect());
            }
            Source::Archive => format!("etcd-syncer undo {options} {until}"),
            Source::Nightly => format!("etcd-syncer undo {options} --overwrite"),
            Source::Afterwards => format!("etcd-syncer undo {options} {until} --overwrite"),
        };
        Ok(vec![undo])
    }

    /// The controllers must be paused. `is_repeated` adds the option that a refusal advises.
    pub(super) async fn undo(&self, case: &Case, is_repeated: bool) -> Result<Attempt> {
        let mut attempt = Attempt { transcript: String::new(), is_refused: false };
        for mut command in self.undo_commands(case).await? {
            if is_repeated && !command.contains("--overwrite") {
                command += " --overwrite";
            }
            let output = self.run(&format!("{command} --yes")).await?;
            attempt.transcript += &format!("{output:?}\n");
            if output.stdout.contains("--cascade=foreground") && !is_repeated {
                output.assert_code(1)?;
                attempt.is_refused = true;
                continue;
            }
            output.assert_success()?;
            for step in printed_commands(&output.stdout, "kubectl") {
                self.take_step(case, step).await?;
            }
        }
        Ok(attempt)
    }

    /// A slow pod stops only because the operator waits for it.
    async fn take_step(&self, case: &Case, step: &str) -> Result<()> {
        if step.starts_with("kubectl wait") {
            let (_, pod) = step.rsplit_once(" pod/").context("no pod")?;
            self.kubelet.stopped_pods.borrow_mut().insert(format!("{}/{pod}", case.namespace));
        }
        self.plane.terminal.run(step, "").await.map(drop)
    }

    /// Follows the advice of a refusal. The controllers must run.
    pub(super) async fn delete_workload(&self, case: &Case) -> Result<()> {
        let object = format!("--namespace={} {}/app", case.namespace, case.workload.kind());
        let command = format!("kubectl delete --cascade=foreground --timeout=60s {object}");
        self.plane.terminal.run(&command, "").await.map(drop)
    }
}
