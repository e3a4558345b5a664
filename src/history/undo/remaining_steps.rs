//! Finds what an operator must still do for the workloads of an undo, from those workloads and from
//! the live pods. IO.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use etcd_syncer_base::exit::Fatal;
use etcd_syncer_kubernetes::{ObjectName, Pod, active_cron_job, is_workload, pods_beside};
use etcd_syncer_net::client::Cluster;

use super::live_keys::visit_directory;
use super::plan::Plan;

/// In the order in which to take them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    /// kubectl is to replace the objects in the file at this path.
    Replace(String),
    /// A terminating pod may still write to the volume that its replacement will mount.
    WaitForPod(ObjectName),
    /// The pod has a template that the undo has reverted, and its StatefulSet will keep it.
    DeletePod(ObjectName),
    /// The CronJob catches up on a run that it has missed.
    SkipRun(ObjectName),
    /// The operator has paused the controllers.
    Resume,
}

/// A repeated undo also reports the steps for pods that an interrupted one has not printed.
pub async fn remaining_steps(plan: &Plan, cluster: &Cluster) -> Result<Vec<Step>, Fatal> {
    let mut steps = Vec::new();
    let mut workloads = BTreeMap::new();
    let recovered = plan.items.iter().filter(|item| {
        (item.decision.is_write() || item.decision.leads_to_past_content())
            && item.obstacle().is_none()
    });
    for item in recovered.filter(|item| is_workload(&item.evidence.key)) {
        let key = &item.evidence.key[..];
        let past = plan.past.value_of(&item.evidence.wanted)?;
        if item.decision.is_write() || item.manifest().is_some() {
            steps.extend(active_cron_job(key, &past).map(Step::SkipRun));
        }
        workloads.insert(key, (item, past));
    }
    let step_for = |key: &[u8], value: &[u8]| {
        let pod = Pod::parse(key, value)?;
        let key = pod.workload_key(key)?;
        let (item, past) = workloads.get(&key[..])?;
        if (item.decision.is_write() || item.is_recreated()) && pod.would_run_beside(&key) {
            return Some(Step::WaitForPod(pod.name()));
        }
        let is_kept = item.decision.leads_to_past_content() && pod.would_be_kept_by(&key, past);
        is_kept.then(|| Step::DeletePod(pod.name()))
    };
    for prefix in BTreeSet::from_iter(workloads.keys().copied().filter_map(pods_beside)) {
        visit_directory(cluster, &plan.past, &prefix, |live| {
            steps.extend(step_for(live.key(), live.value()));
            ControlFlow::Continue(())
        })
        .await?;
    }
    Ok(steps)
}
