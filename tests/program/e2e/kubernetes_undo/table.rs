//! Crosses workloads, accidents and sources. All cases share one control plane, and take each step
//! together.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::{ApiServer, Archive, PATIENCE, Process, cases, eventually, read_keys};
use serde_json::json;

use super::case::{Accident, Case, Source, State};
use super::control_plane::ControlPlane;
use super::hazards;
use super::kubelet::{Kubelet, NODE};
use super::operator::{AFTERWARDS, Attempt, NIGHTLY, Operator};
use super::workloads::{Workload, widget_definition};

const ACCIDENTS: [Accident; 4] =
    [Accident::Deleted, Accident::Terminating, Accident::BadRelease, Accident::Pruned];
const SOURCES: [Source; 3] = [Source::Archive, Source::Nightly, Source::Afterwards];
/// How long the resumed controllers get to do something wrong.
const OBSERVED: Duration = Duration::from_secs(5);

/// Every workload meets every accident. By default, the sources take turns.
fn table() -> Vec<Case> {
    let mut table = Vec::new();
    for shift in cases(&[0, 1, 2]) {
        for (row, workload) in Workload::ALL.into_iter().enumerate() {
            for (column, accident) in ACCIDENTS.into_iter().enumerate() {
                let source = SOURCES[(row + column + shift) % SOURCES.len()];
                table.push(Case::new(workload, accident, source));
            }
        }
    }
    table
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_workload_returns_from_each_accident_and_source() -> Result<()> {
    let plane = ControlPlane::start().await?;
    let api = &plane.api;
    let definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    api.create(definitions, &widget_definition()).await?;
    api.create("/api/v1/nodes", &json!({"metadata": {"name": NODE}})).await?;
    api.patch(&format!("/api/v1/nodes/{NODE}"), &json!({"spec": {"taints": null}})).await?;
    let widgets = async || api.list("/apis/example.com/v1/widgets").await;
    eventually("widgets are served", PATIENCE, widgets).await?;
    let kubelet = Kubelet::default();
    tokio::select! {
        done = Box::pin(run_table(&plane, &kubelet)) => done,
        Err(error) = kubelet.run(api) => Err(error),
    }
}

async fn run_table(plane: &ControlPlane, kubelet: &Kubelet) -> Result<()> {
    let api = &plane.api;
    let table = table();
    let hazards = hazards::table(&SOURCES);
    let archive = Archive::in_directory()?;
    let _syncer = archive.attach(&plane.etcd, None, &[]).await?;
    let controllers = plane.start_controllers()?;
    for hazard in &hazards {
        hazard.set_up(plane).await?;
    }
    let earlier = set_up(api, &table).await?;
    plane.save_snapshot(NIGHTLY).await?;
    let (good_revision, _) = read_keys(&plane.etcd.client().await?).await?;

    for hazard in &hazards {
        hazard.start_accident(plane).await?;
    }
    cause_accidents(api, kubelet, &table).await?;
    for hazard in &hazards {
        hazard.wait_for_damage(plane).await?;
    }
    plane.save_snapshot(AFTERWARDS).await?;
    drop(controllers);

    let operator = Operator { plane, archive: &archive, kubelet, good_revision };
    let mut transcripts = BTreeMap::new();
    let mut refused = Vec::new();
    for case in &table {
        let attempt = undo(&operator, case, false).await?;
        refused.extend(attempt.is_refused.then_some(case));
        transcripts.insert(&case.namespace, attempt.transcript);
    }
    for step in ["kubectl replace", "kubectl wait", "kubectl delete --namespace", "kubectl patch"] {
        ensure!(transcripts.values().any(|text| text.contains(step)), "no case needs {step}");
    }
    for hazard in &hazards {
        hazard.recover(&operator).await?;
    }
    let controllers = resume(plane, "first").await?;
    kubelet.slow_namespaces.take();

    // An update cannot recreate the pods of a template that the workload no longer has.
    let needs_old_pods =
        |case: &&Case| case.accident == Accident::Pruned && case.workload.second_image().is_some();
    let expected = table.iter().filter(needs_old_pods).map(|case| &case.namespace);
    ensure!(refused.iter().map(|case| &case.namespace).eq(expected), "refused: {refused:?}");
    for case in &refused {
        operator.delete_workload(case).await?;
    }
    drop(controllers);
    for case in refused {
        transcripts.insert(&case.namespace, undo(&operator, case, true).await?.transcript);
    }
    let _controllers = resume(plane, "second").await?;

    for (case, earlier) in table.iter().zip(&earlier) {
        let restored = eventually("the earlier state is back", PATIENCE, async || {
            let state = case.state(api).await?;
            ensure!(state == *earlier, "{state:?} is not {earlier:?}");
            Ok(())
        });
        restored.await.with_context(|| transcripts[&case.namespace].clone())?;
    }
    for hazard in &hazards {
        hazard.check(plane).await?;
    }
    Ok(())
}

async fn wait_for_pods(api: &ApiServer, case: &Case, pods: &[&str]) -> Result<State> {
    eventually(&format!("{} has the pods {pods:?}", case.namespace), PATIENCE, async || {
        let state = case.state(api).await?;
        ensure!(state.pods == pods, "{state:?}");
        Ok(state)
    })
    .await
}

/// Returns the state of each case.
async fn set_up(api: &ApiServer, table: &[Case]) -> Result<Vec<State>> {
    for case in table {
        case.create(api).await?;
    }
    for case in table {
        wait_for_pods(api, case, case.workload.first_pods()).await?;
        if let Some(image) = case.workload.second_image() {
            case.release(api, image).await?;
        }
    }
    let mut states = Vec::new();
    for case in table {
        states.push(wait_for_pods(api, case, case.workload.pods()).await?);
    }
    Ok(states)
}

async fn cause_accidents(api: &ApiServer, kubelet: &Kubelet, table: &[Case]) -> Result<()> {
    for case in table {
        if case.accident == Accident::Terminating {
            kubelet.slow_namespaces.borrow_mut().insert(case.namespace.clone());
        }
        case.start_accident(api).await?;
    }
    for case in table {
        let check = async || case.check_accident(api).await;
        eventually("the accident is complete", PATIENCE, check).await?;
        if case.accident == Accident::Pruned {
            case.create_again(api).await?;
        }
    }
    for case in table.iter().filter(|case| case.accident == Accident::Pruned) {
        let pods = case.workload.first_pods().iter().map(|pod| pod.replace("v1", "v4"));
        let pods = Vec::from_iter(pods);
        wait_for_pods(api, case, &Vec::from_iter(pods.iter().map(String::as_str))).await?;
    }
    Ok(())
}

/// Fails if an object that existed before the undo has another UID afterwards.
async fn undo(operator: &Operator<'_>, case: &Case, is_repeated: bool) -> Result<Attempt> {
    let api = &operator.plane.api;
    let before = case.uids(api).await?;
    let attempt = operator.undo(case, is_repeated).await.context(case.namespace.clone())?;
    let after = case.uids(api).await?;
    for (path, uid) in &before {
        ensure!(after.get(path) == Some(uid), "{path} has changed: {}", attempt.transcript);
    }
    Ok(attempt)
}

/// Starts the controllers, and returns once they have been at work for a while.
async fn resume(plane: &ControlPlane, name: &str) -> Result<Process> {
    let controllers = plane.start_controllers()?;
    let workload = Workload::StuckRollout;
    let probe = Case::new(workload, Accident::Deleted, Source::Archive);
    let probe = Case { namespace: format!("resumed-{name}"), ..probe };
    probe.create(&plane.api).await?;
    wait_for_pods(&plane.api, &probe, workload.first_pods()).await?;
    tokio::time::sleep(OBSERVED).await;
    Ok(controllers)
}
