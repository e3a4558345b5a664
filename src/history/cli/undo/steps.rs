//! Words the steps that remain after `undo`, and writes the file that one of them hands to kubectl.

use std::io::{self, Write as _};

use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{Command, Escape as _};
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_command::console::output::print_wrapped;
use etcd_syncer_kubernetes::{ApplyOrder, ObjectName};
use itertools::Itertools as _;
use serde::Serialize;
use serde_json::json;

use crate::undo::{Plan, Step};

#[derive(Serialize)]
pub(super) struct Instruction {
    reason: &'static str,
    command: Command,
}

fn kubectl(words: &'static str, resource: &str, object: &ObjectName) -> Command {
    Command::kubectl(words)
        .option("namespace", &object.namespace)
        .arg(format!("{resource}/{}", object.name))
}

pub(super) fn instruction(step: &Step) -> Instruction {
    let (reason, command) = match step {
        Step::Replace(file) => (
            "Give the live objects their earlier content, and then delete the file, which may \
             contain Secrets. If the API server refuses an object, correct it in the file. If it \
             is immutable, delete it with kubectl, and run undo again with --overwrite.",
            Command::kubectl("replace").option("filename", file),
        ),
        Step::WaitForPod(pod) => (
            "A terminating pod may still write to the volume that its replacement will mount. Wait \
             until the pod is gone:",
            kubectl("wait --for=delete --timeout=10m", "pod", pod),
        ),
        Step::DeletePod(pod) => (
            "A StatefulSet does not replace a pod of the reverted template by itself. Delete the \
             pod:",
            kubectl("delete", "pod", pod),
        ),
        Step::SkipRun(cron_job) => (
            "A CronJob starts a Job at once if it has missed a run, or does not know of its last \
             run. Only if you want to skip that Job:",
            kubectl("patch --subresource=status --type=merge", "cronjob", cron_job)
                .option("patch", json!({"status": {"lastScheduleTime": Timestamp::now()}})),
        ),
        Step::Resume => (
            "No pod starts while the controllers are paused, whatever a workload's status shows. \
             Resume them after your last undo:",
            Command::kubectl("patch --namespace=kube-system --type=merge")
                .arg("lease/kube-controller-manager")
                .option("patch", json!({"spec": {"holderIdentity": ""}})),
        ),
    };
    Instruction { reason, command }
}

pub(super) fn print_steps(steps: &[Step]) -> Result<(), Fatal> {
    if steps.is_empty() {
        return Ok(());
    }
    print_wrapped("\nRemaining steps, in this order:")?;
    let instructions = steps.iter().map(instruction).collect_vec();
    for group in instructions.chunk_by(|one, next| one.reason == next.reason) {
        let commands = group.iter().map(|instruction| format!("    {}", instruction.command));
        print_wrapped(&format!("\n{}\n\n{}", group[0].reason, commands.format("\n")))?;
    }
    Ok(())
}

/// Writes a new, private file in the working directory, and returns its path. `None` if no object
/// needs kubectl.
pub(super) fn write_manifests(plan: &Plan) -> Result<Option<String>, Fatal> {
    let manifests = plan.items.iter().filter_map(|it| Some((&it.evidence.key, it.manifest()?)));
    let manifests = manifests.sorted_by_key(|(key, _)| ApplyOrder::of(key));
    if manifests.len() == 0 {
        return Ok(None);
    }
    let write = || {
        let mut file = tempfile::Builder::new().prefix("undo-").suffix(".yaml").tempfile_in(".")?;
        for (key, manifest) in manifests {
            let yaml = manifest.to_yaml().ok_or(io::ErrorKind::InvalidData)?;
            file.write_all(format!("---\n# {}\n{yaml}", key.escaped()).as_bytes())?;
        }
        io::Result::Ok(Some(std::path::absolute(file.keep()?.1)?.display().to_string()))
    };
    write().map_err(|error| {
        fatal![
            Cause::Failed,
            "cannot write the file for kubectl: {error}",
            hint = "run the command again in a writable directory"
        ]
    })
}
