//! One cell of the table, in a namespace of its own: its set-up, its accident and its state.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::ApiServer;
use serde_json::{Value, json};

use super::kubelet::{is_marked, text};
use super::workloads::{FINALIZER, Workload, claim};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Accident {
    /// The namespace is gone.
    Deleted,
    /// The workload and the claims wait for their finalizers, and the pods are slow to stop.
    Terminating,
    BadRelease,
    /// The workload was deleted, and created again with another image.
    Pruned,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    Archive,
    Nightly,
    /// A snapshot that was taken after the accident.
    Afterwards,
}

#[derive(Clone, Debug)]
pub(super) struct Case {
    pub(super) workload: Workload,
    pub(super) accident: Accident,
    pub(super) source: Source,
    pub(super) namespace: String,
}

/// What an undo must bring back.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct State {
    spec: Value,
    /// The image of each pod that runs, and its name if a StatefulSet has chosen that. Sorted.
    pub(super) pods: Vec<String>,
    /// The phase of each claim.
    claims: BTreeMap<String, String>,
    /// The finished Jobs. They return only with their CronJob, so they are omitted after a prune.
    jobs: Vec<String>,
}

impl Case {
    pub(super) fn new(workload: Workload, accident: Accident, source: Source) -> Self {
        let namespace = format!("{workload:?}-{accident:?}-{source:?}").to_lowercase();
        Self { workload, accident, source, namespace }
    }

    fn namespace_path(&self) -> String {
        format!("/api/v1/namespaces/{}", self.namespace)
    }

    fn path_of(&self, resource: &str) -> String {
        match resource {
            "jobs" => format!("/apis/batch/v1/namespaces/{}/jobs", self.namespace),
            "replicasets" => format!("/apis/apps/v1/namespaces/{}/replicasets", self.namespace),
            _ => format!("{}/{resource}", self.namespace_path()),
        }
    }

    fn workload_path(&self) -> String {
        format!("{}/app", self.workload.collection(&self.namespace))
    }

    pub(super) async fn create(&self, api: &ApiServer) -> Result<()> {
        api.create("/api/v1/namespaces", &json!({"metadata": {"name": self.namespace}})).await?;
        if self.workload == Workload::Recreate {
            let spec = json!({
                "accessModes": ["ReadWriteOnce"],
                "capacity": {"storage": "1Gi"},
                "hostPath": {"path": "/unused"},
                "claimRef": {"namespace": self.namespace, "name": "data"},
            });
            let volume = json!({"metadata": {"name": self.namespace}, "spec": spec});
            api.create("/api/v1/persistentvolumes", &volume).await?;
            api.create(&self.path_of("persistentvolumeclaims"), &claim()).await?;
        }
        let mut manifest = self.workload.manifest("v1");
        if self.accident == Accident::Terminating {
            manifest["metadata"]["finalizers"] = json!([FINALIZER]);
        }
        api.create(&self.workload.collection(&self.namespace), &manifest).await?;
        if self.workload == Workload::CronJob {
            self.create_job(api).await?;
        }
        Ok(())
    }

    /// Does what `kubectl create job --from` does.
    async fn create_job(&self, api: &ApiServer) -> Result<()> {
        let cron_job = api.get(&self.workload_path()).await?.context("no CronJob")?;
        let owner = json!({
            "apiVersion": "batch/v1",
            "kind": "CronJob",
            "name": "app",
            "uid": cron_job["metadata"]["uid"],
            "controller": true,
        });
        let metadata = json!({"name": "app-1", "ownerReferences": [owner]});
        let job = json!({"metadata": metadata, "spec": cron_job["spec"]["jobTemplate"]["spec"]});
        api.create(&self.path_of("jobs"), &job).await
    }

    pub(super) async fn release(&self, api: &ApiServer, image: &str) -> Result<()> {
        api.patch(&self.workload_path(), &self.workload.release(image)).await
    }

    pub(super) async fn start_accident(&self, api: &ApiServer) -> Result<()> {
        let policy = |name: &str| json!({"propagationPolicy": name});
        match self.accident {
            Accident::Deleted => api.delete(&self.namespace_path(), &Value::Null).await,
            Accident::Terminating => {
                api.delete(&self.path_of("persistentvolumeclaims"), &Value::Null).await?;
                api.delete(&self.workload_path(), &policy("Foreground")).await
            }
            Accident::BadRelease => self.release(api, "broken-v3").await,
            Accident::Pruned => api.delete(&self.workload_path(), &policy("Background")).await,
        }
    }

    /// Fails until the controllers have done all that they can.
    pub(super) async fn check_accident(&self, api: &ApiServer) -> Result<()> {
        let pods = api.list(&self.path_of("pods")).await?;
        let is_complete = match self.accident {
            Accident::Deleted => api.get(&self.namespace_path()).await?.is_none(),
            Accident::Terminating => pods.iter().all(is_marked),
            Accident::BadRelease if self.workload.pods().is_empty() => true,
            Accident::BadRelease => {
                self.state(api).await?.pods.iter().any(|pod| pod.starts_with("broken-v3"))
            }
            Accident::Pruned => pods.is_empty() && api.get(&self.workload_path()).await?.is_none(),
        };
        ensure!(is_complete, "{}: {pods:?}", self.namespace);
        Ok(())
    }

    pub(super) async fn create_again(&self, api: &ApiServer) -> Result<()> {
        let manifest = self.workload.manifest("v4");
        api.create(&self.workload.collection(&self.namespace), &manifest).await
    }

    /// The namespace, the workload and the objects that outlive a pod.
    async fn lasting_objects(&self, api: &ApiServer) -> Result<BTreeMap<String, Value>> {
        let mut objects = BTreeMap::new();
        for path in [self.namespace_path(), self.workload_path()] {
            objects.extend(api.get(&path).await?.map(|object| (path, object)));
        }
        for resource in ["persistentvolumeclaims", "serviceaccounts", "replicasets", "jobs"] {
            for object in api.list(&self.path_of(resource)).await? {
                let path = format!("{resource}/{}", text(&object, "/metadata/name"));
                objects.insert(path, object);
            }
        }
        Ok(objects)
    }

    pub(super) async fn uids(&self, api: &ApiServer) -> Result<BTreeMap<String, String>> {
        let objects = self.lasting_objects(api).await?.into_iter();
        Ok(objects
            .map(|(path, object)| (path, text(&object, "/metadata/uid").to_owned()))
            .collect())
    }

    /// Fails while an object is Terminating, a pod is starting, or a controller has not seen the
    /// workload's spec.
    pub(super) async fn state(&self, api: &ApiServer) -> Result<State> {
        let objects = self.lasting_objects(api).await?;
        let workload = objects.get(&self.workload_path()).context("the workload is missing")?;
        let pods = api.list(&self.path_of("pods")).await?;
        for object in objects.values().chain(&pods) {
            ensure!(!is_marked(object), "{} is Terminating", object["metadata"]);
        }
        if !self.workload.pods().is_empty() {
            let observed = &workload["status"]["observedGeneration"];
            ensure!(*observed == workload["metadata"]["generation"], "unobserved: {workload}");
        }
        let mut state = State {
            spec: workload["spec"].clone(),
            pods: Vec::new(),
            claims: BTreeMap::new(),
            jobs: Vec::new(),
        };
        for pod in pods.iter().filter(|pod| pod["status"]["phase"] != "Succeeded") {
            let name = text(pod, "/metadata/name");
            ensure!(pod["status"]["phase"] == "Running", "{name} is starting");
            let image = text(pod, "/spec/containers/0/image");
            let has_ordinal = self.workload == Workload::Partitioned;
            state.pods.push(if has_ordinal { format!("{image} in {name}") } else { image.into() });
        }
        state.pods.sort();
        for (path, object) in &objects {
            if path.starts_with("persistentvolumeclaims/") {
                state.claims.insert(path.clone(), text(object, "/status/phase").to_owned());
            } else if path.starts_with("jobs/") {
                ensure!(object["status"]["completionTime"].is_string(), "{path} is running");
                state.jobs.extend((self.accident != Accident::Pruned).then(|| path.clone()));
            }
        }
        if self.workload == Workload::Recreate {
            ensure!(state.claims.values().eq(["Bound"]), "{:?}", state.claims);
        }
        Ok(state)
    }
}
