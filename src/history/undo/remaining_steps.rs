//! Finds what an operator must still do for the Kubernetes objects of an undo, from those objects
//! and from the live pods and Services. IO.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::ControlFlow;

use bytes::Bytes;
use etcd_syncer_archive::read::PastState;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_kubernetes::{
    ActiveCronJob, Deployment, ObjectName, Pod, Service, StatefulSet, ancestor, pods_beside,
};
use etcd_syncer_net::client::Cluster;

use super::live_keys::visit_directory;
use super::read_archive::Undo;
use super::restore_or_skip::{UndoItem, UndoState};

/// In the order in which to take them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    /// A terminating pod may still write to the volume that its replacement will mount.
    WaitForPod(ObjectName),
    /// The pod has a template that the undo has reverted, and its StatefulSet will keep it.
    DeletePod(ObjectName),
    /// The CronJob catches up on a run that was due after `scheduled_until`.
    SkipRun { cron_job: ObjectName, scheduled_until: String, is_missing: bool },
    /// Two Services have one address.
    RecreateService { service: ObjectName, other: ObjectName, address: String },
}

#[derive(Default)]
struct Workloads {
    deployments: Vec<Deployment>,
    stateful_sets: Vec<StatefulSet>,
}

/// True if the object has its past content, or is about to get it. A repeated undo thus reports the
/// steps that an interrupted one has not printed.
fn has_past_content(item: &UndoItem) -> bool {
    use UndoState::{Differs, Missing, Restored, StatusOnly, Terminating, Unchanged};
    matches!(item.state, Missing | Differs | Terminating | Restored | Unchanged | StatusOnly)
        && item.wanted.is_kubernetes
}

/// Works both before and after the writes.
pub async fn remaining_steps(undo: &Undo, cluster: &Cluster) -> Result<Vec<Step>, Fatal> {
    let mut steps = Vec::new();
    let mut workloads = BTreeMap::<_, Workloads>::new();
    let mut services = BTreeMap::<_, HashMap<_, _>>::new();
    for item in undo.items.iter().filter(|item| has_past_content(item)) {
        let key = &item.key;
        let past = undo.past.value_of(&item.wanted)?;
        let value = item.merged.as_ref().unwrap_or(&past);
        let is_written = item.state.is_pending() || item.state == UndoState::Restored;
        let is_touched = is_written || item.is_recreated();
        let was_deleted = item.live.is_none_or(|live| live.is_marked) || item.is_recreated();
        if let Some(deployment) = Deployment::parse(key, value).filter(|_| was_deleted) {
            workloads.entry(pods_beside(key)).or_default().deployments.push(deployment);
        } else if let Some(set) = StatefulSet::parse(key, &past).filter(|_| !item.has_later_spec) {
            workloads.entry(pods_beside(key)).or_default().stateful_sets.push(set);
        } else if let Some(service) = Service::parse(key, value).filter(|_| is_touched) {
            services.entry(ancestor(key, 2)).or_default().insert(key.clone(), service);
        } else if let Some(cron_job) = ActiveCronJob::parse(key, value).filter(|_| is_written) {
            let ActiveCronJob { name: cron_job, scheduled_until } = cron_job;
            steps.push(Step::SkipRun {
                cron_job,
                scheduled_until,
                is_missing: item.live.is_none(),
            });
        }
    }
    for (pods, workloads) in &workloads {
        if let Some(pods) = pods {
            steps.extend(steps_for_pods(cluster, &undo.past, pods, workloads).await?);
        }
    }
    for (directory, services) in &services {
        if let Some(directory) = directory {
            steps.extend(address_conflicts(cluster, &undo.past, directory, services).await?);
        }
    }
    steps.sort();
    Ok(steps)
}

async fn steps_for_pods(
    cluster: &Cluster,
    past: &PastState,
    prefix: &[u8],
    workloads: &Workloads,
) -> Result<Vec<Step>, Fatal> {
    let mut steps = Vec::new();
    visit_directory(cluster, past, prefix, |live| {
        if let Some(pod) = Pod::parse(live.key(), live.value()) {
            if workloads.deployments.iter().any(|deployment| deployment.would_run_beside(&pod)) {
                steps.push(Step::WaitForPod(pod.name()));
            } else if workloads.stateful_sets.iter().any(|set| set.would_keep(&pod)) {
                steps.push(Step::DeletePod(pod.name()));
            }
        }
        ControlFlow::Continue(())
    })
    .await?;
    Ok(steps)
}

async fn address_conflicts(
    cluster: &Cluster,
    past: &PastState,
    prefix: &[u8],
    restored: &HashMap<Bytes, Service>,
) -> Result<Vec<Step>, Fatal> {
    let mut owners = HashMap::new();
    for service in restored.values() {
        owners.extend(service.addresses.iter().map(|address| (address, &service.name)));
    }
    let mut steps = Vec::new();
    let mut reported = HashSet::new();
    visit_directory(cluster, past, prefix, |live| {
        let other = Service::parse(live.key(), live.value());
        if let Some(other) = other.filter(|_| !restored.contains_key(live.key())) {
            for address in other.addresses {
                if let Some(service) = owners.get(&address).filter(|name| reported.insert(**name)) {
                    let [service, other] = [*service, &other.name].map(ObjectName::clone);
                    steps.push(Step::RecreateService { service, other, address });
                }
            }
        }
        ControlFlow::Continue(())
    })
    .await?;
    Ok(steps)
}
