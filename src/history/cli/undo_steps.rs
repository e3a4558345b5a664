//! Words the steps that remain after `undo`, and the warnings that they cause in the preview.

use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::{Command, printable};
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_command::output::print_wrapped;
use etcd_syncer_kubernetes::ObjectName;
use itertools::Itertools as _;
use serde::Serialize;

use crate::undo::Step;

/// The limit for each kind of warning. The final list has every step.
const WARNINGS_MAX: usize = 10;

#[derive(Serialize)]
pub(super) struct Instruction {
    reason: String,
    command: Command,
}

fn kubectl(words: &'static str, resource: &str, object: &ObjectName) -> Command {
    Command::kubectl(words)
        .option("namespace", &object.namespace)
        .arg(format!("{resource}/{}", object.name))
}

pub(super) fn instruction(step: &Step) -> Instruction {
    let (reason, command) = match step {
        Step::WaitForPod(pod) => (
            "A terminating pod may still write to the volume that its replacement will mount. Wait \
             until the pod is gone:"
                .to_owned(),
            kubectl("wait --for=delete --timeout=10m", "pod", pod),
        ),
        Step::DeletePod(pod) => (
            "A StatefulSet does not replace a pod of the reverted template by itself. Delete the \
             pod:"
                .to_owned(),
            kubectl("delete", "pod", pod),
        ),
        Step::SkipRun { cron_job, scheduled_until, .. } => (
            format!(
                "The CronJob {cron_job} starts a Job at once if a run was due after \
                 {scheduled_until}. Only if you want to skip that run:"
            ),
            kubectl("patch --subresource=status --type=merge", "cronjob", cron_job).option(
                "patch",
                serde_json::json!({"status": {"lastScheduleTime": Timestamp::now()}}),
            ),
        ),
        Step::RecreateService { service, other, address } => (
            format!(
                "The Services {service} and {other} both have the {address}, which Kubernetes does \
                 not repair. Delete one of them, and create it again with another address:"
            ),
            kubectl("delete", "service", service),
        ),
    };
    Instruction { reason: printable(&reason), command }
}

pub(super) fn print_steps(steps: &[Step]) -> Result<(), Fatal> {
    if steps.is_empty() {
        return Ok(());
    }
    print_wrapped("\nRemaining steps, before you resume the controllers:")?;
    let instructions = steps.iter().map(instruction).collect_vec();
    for group in instructions.chunk_by(|one, next| one.reason == next.reason) {
        let commands = group.iter().map(|instruction| format!("    {}", instruction.command));
        print_wrapped(&format!("\n{}\n\n{}", group[0].reason, commands.format("\n")))?;
    }
    Ok(())
}

/// Warns of what happens at once unless the controllers are paused. `has_last_runs` is true if each
/// missing CronJob returns as it was at its deletion.
pub(super) fn warn_of_steps(steps: &[Step], has_last_runs: bool) {
    let warning = |step: &Step| match step {
        Step::WaitForPod(pod) => Some(format!(
            "the terminating pod {pod} may still write to its volume. Unless the controllers are \
             paused, its replacement starts at once"
        )),
        Step::SkipRun { cron_job, scheduled_until, is_missing: true } if !has_last_runs => {
            Some(format!(
                "the CronJob {cron_job} knows of no run after {scheduled_until}, so it may repeat \
                 its last run. To prevent that, pause the controllers first"
            ))
        }
        Step::RecreateService { service, other, address } => {
            Some(format!("the Service {service} gets the {address}, which {other} now has"))
        }
        Step::DeletePod(_) | Step::SkipRun { .. } => None,
    };
    let is_same_kind =
        |one: &Step, next: &Step| std::mem::discriminant(one) == std::mem::discriminant(next);
    for kind in steps.chunk_by(is_same_kind) {
        let mut warnings = kind.iter().filter_map(warning);
        for text in warnings.by_ref().take(WARNINGS_MAX) {
            tracing::warn!("WARNING: {}", printable(&text));
        }
        if let more @ 1.. = warnings.count() {
            tracing::warn!("WARNING: the same applies to {more} more");
        }
    }
}
