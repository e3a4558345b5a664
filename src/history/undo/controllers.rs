//! Keeps an undo from writing objects that a running controller manager would act on too early. IO.
//!
//! Its garbage collector remembers deleted owners, and deletes their restored dependents again. Its
//! other controllers remember deleted namespaces, and start pods before the remaining steps.

use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_kubernetes::{
    Controllers, DeletionMark, Object, is_container, is_controller_manager_lease,
    is_secret_or_config_map, is_workload,
};
use etcd_syncer_net::client::Cluster;

use super::live_keys::read_values;
use super::plan::Plan;

/// `None` if the undo has no Kubernetes object, or the cluster shows no controller manager.
pub async fn read_controllers(
    plan: &Plan,
    cluster: &Cluster,
) -> Result<Option<Controllers>, Fatal> {
    if !plan.items.iter().any(|item| item.evidence.wanted.is_kubernetes) {
        return Ok(None);
    }
    let keys = plan.past.state.keys().map(|(key, _)| key);
    let keys = Vec::from_iter(keys.filter(|key| is_controller_manager_lease(key)));
    let leases = read_values(cluster, &keys).await?.into_iter().flatten();
    // Several clusters can share one etcd, and any of them may be the selected one.
    Ok(leases.filter_map(|lease| Controllers::of(&lease, Timestamp::now().unix_seconds())).min())
}

pub async fn check_controllers(plan: &Plan, cluster: &Cluster) -> Result<(), Fatal> {
    if read_controllers(plan, cluster).await? != Some(Controllers::Running) || !needs_pause(plan)? {
        return Ok(());
    }
    Err(fatal![
        Cause::Failed,
        "kube-controller-manager is running, so it may delete these objects again, or start their \
         pods too early",
        hint = "pause it first: see the runbook undo.md",
        hint = "k3s cannot pause it: restart k3s, pass --force, and check the objects afterwards"
    ]
    .with_id("controllers-running"))
}

fn needs_pause(plan: &Plan) -> Result<bool, Fatal> {
    let objects = plan.pending().filter(|item| item.evidence.wanted.is_kubernetes);
    let has_possible_owner = objects.clone().any(|it| !is_secret_or_config_map(&it.evidence.key));
    for item in objects {
        let has_owner = match Object::parse(&plan.value_to_write(item)?) {
            Some(object) => object.owner_uids().next().is_some(),
            None => item.evidence.wanted.mark == DeletionMark::Hidden && has_possible_owner,
        };
        if has_owner || is_container(&item.evidence.key) || is_workload(&item.evidence.key) {
            return Ok(true);
        }
    }
    Ok(false)
}
