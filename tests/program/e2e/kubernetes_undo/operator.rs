//! Does what the runbook and the output of `history` and `undo` tell an operator to do.

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::{Archive, CommandOutput, STREAM, program};
use itertools::Itertools as _;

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

/// What the operator knows of the accident.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Damage {
    OneDeletion,
    SeveralDeletions,
    Changes,
}

pub(super) struct Attempt {
    /// Everything that the commands have printed.
    pub(super) transcript: String,
    /// True if `undo` has advised deleting the workload first.
    pub(super) is_refused: bool,
}

impl Operator<'_> {
    pub(super) async fn run(&self, line: &str) -> Result<CommandOutput> {
        let args = Vec::from_iter(line.split(' ').skip(1));
        program::run(self.plane.terminal.directory(), &args, &[]).await
    }

    /// The options that select the source and the cluster.
    pub(super) fn options(&self, source: Source) -> String {
        let source = match source {
            Source::Archive => format!("--archive={} --stream={STREAM}", self.archive.url),
            Source::Nightly => format!("--snapshot={NIGHTLY}"),
            Source::Afterwards => format!("--snapshot={AFTERWARDS}"),
        };
        format!("{source} --primary-endpoints={}", self.plane.etcd.endpoints())
    }

    pub(super) async fn undo_commands(
        &self,
        source: Source,
        selection: &str,
        damage: Damage,
    ) -> Result<Vec<String>> {
        let is_deletion = damage != Damage::Changes;
        let options = format!("{} {selection}", self.options(source));
        let until = format!("--until-revision={}", self.good_revision);
        let undo = match source {
            Source::Nightly if is_deletion => format!("etcd-syncer undo {options}"),
            _ if is_deletion => {
                let history = self.run(&format!("etcd-syncer history {options}")).await?;
                let history = history.into_stdout()?;
                let commands = printed_commands(&history, "etcd-syncer undo");
                ensure!(!commands.is_empty(), "no command in {history}");
                let start = |command: &str| match damage {
                    Damage::SeveralDeletions => from_first_row(command, &history),
                    Damage::OneDeletion | Damage::Changes => Ok(command.to_owned()),
                };
                return commands.into_iter().map(start).collect();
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
        let selection = format!("--namespace={}", case.namespace);
        let damage = match case.accident {
            Accident::Deleted => Damage::OneDeletion,
            Accident::Terminating => Damage::SeveralDeletions,
            Accident::BadRelease | Accident::Pruned => Damage::Changes,
        };
        for mut command in self.undo_commands(case.source, &selection, damage).await? {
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
            ensure!(!output.stdout.contains("NOT RESTORED"), "{output:?}");
            output.assert_code(output.stdout.contains("kubectl replace").into())?;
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

/// The history of a snapshot leaves it to the operator where the accident began.
fn from_first_row(command: &str, history: &str) -> Result<String> {
    let Some((_, table)) = history.split_once("\n--until-revision ") else {
        return Ok(command.to_owned());
    };
    let first = table.lines().nth(1).and_then(|row| row.split(' ').next()).context("no row")?;
    let chosen = format!("--until-revision={first}");
    let words = command.split(' ');
    Ok(words.map(|word| if word.starts_with("--until-") { &chosen } else { word }).join(" "))
}
