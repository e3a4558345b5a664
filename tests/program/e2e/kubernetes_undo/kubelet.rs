//! Acts as the scheduler, as the kubelet of the only node, and as the operator of the widgets. No
//! container runs. Fails if two pods mount one claim, or if a Job runs twice.

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};
use std::convert::Infallible;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use etcd_syncer_harness::ApiServer;
use serde_json::{Value, json};

use super::workloads::BROKEN;

pub(super) const NODE: &str = "node1";
const POLL_INTERVAL: Duration = Duration::from_millis(300);

#[derive(Default)]
pub(super) struct Kubelet {
    /// The namespaces in which pods are slow to stop, and no finalizer is removed.
    pub(super) slow_namespaces: RefCell<HashSet<String>>,
    /// The pods of those namespaces that stop nevertheless, as `NAMESPACE/NAME`.
    pub(super) stopped_pods: RefCell<HashSet<String>>,
    /// The namespaces in which a Job has run.
    finished_jobs: RefCell<HashSet<String>>,
}

pub(super) fn text<'a>(object: &'a Value, path: &str) -> &'a str {
    object.pointer(path).and_then(Value::as_str).unwrap_or_default()
}

pub(super) fn is_marked(object: &Value) -> bool {
    object["metadata"]["deletionTimestamp"].is_string()
}

impl Kubelet {
    pub(super) async fn run(&self, api: &ApiServer) -> Result<Infallible> {
        loop {
            let pods = api.list("/api/v1/pods").await?;
            check_writers(&pods)?;
            for pod in &pods {
                self.advance(api, pod).await?;
            }
            for widget in api.list("/apis/example.com/v1/widgets").await? {
                let namespace = text(&widget, "/metadata/namespace");
                if is_marked(&widget) && !self.slow_namespaces.borrow().contains(namespace) {
                    let path = format!("/apis/example.com/v1/namespaces/{namespace}/widgets/app");
                    api.patch(&path, &json!({"metadata": {"finalizers": null}})).await?;
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn advance(&self, api: &ApiServer, pod: &Value) -> Result<()> {
        let namespace = text(pod, "/metadata/namespace");
        let name = text(pod, "/metadata/name");
        let path = format!("/api/v1/namespaces/{namespace}/pods/{name}");
        // A StatefulSet may already have replaced the pod under the same name.
        let uid = &pod["metadata"]["uid"];
        let sent = if is_marked(pod) {
            let is_slow = self.slow_namespaces.borrow().contains(namespace)
                && !self.stopped_pods.borrow().contains(&format!("{namespace}/{name}"));
            if is_slow {
                return Ok(());
            }
            let options = json!({"gracePeriodSeconds": 0, "preconditions": {"uid": uid}});
            api.delete(&path, &options).await
        } else if text(pod, "/spec/nodeName").is_empty() {
            let binding = json!({"metadata": {"name": name, "uid": uid}, "target": {"name": NODE}});
            api.create(&format!("{path}/binding"), &binding).await
        } else if pod["status"]["phase"] == "Pending" {
            let patch = json!({"metadata": {"uid": uid}, "status": self.start(pod)?});
            api.patch(&format!("{path}/status"), &patch).await
        } else {
            Ok(())
        };
        let Err(error) = sent else {
            return Ok(());
        };
        // A controller may have deleted the pod since the listing.
        let now = api.get(&path).await?;
        if now.is_some_and(|now| now["metadata"] == pod["metadata"]) { Err(error) } else { Ok(()) }
    }

    /// Returns the pod's status.
    fn start(&self, pod: &Value) -> Result<Value> {
        if pod["spec"]["restartPolicy"] == "Never" {
            let namespace = text(pod, "/metadata/namespace");
            let is_first = self.finished_jobs.borrow_mut().insert(namespace.to_owned());
            ensure!(is_first, "the finished Job in {namespace} runs again");
            return Ok(json!({"phase": "Succeeded"}));
        }
        let is_broken = text(pod, "/spec/containers/0/image").starts_with(BROKEN);
        let ready = json!({"type": "Ready", "status": if is_broken { "False" } else { "True" }});
        Ok(json!({"phase": "Running", "conditions": [ready]}))
    }
}

fn check_writers(pods: &[Value]) -> Result<()> {
    let mut writers = HashMap::new();
    for pod in pods.iter().filter(|pod| !text(pod, "/spec/nodeName").is_empty()) {
        let namespace = text(pod, "/metadata/namespace");
        let name = text(pod, "/metadata/name");
        for volume in pod["spec"]["volumes"].as_array().into_iter().flatten() {
            if let Some(claim) = volume["persistentVolumeClaim"]["claimName"].as_str()
                && let Some(other) = writers.insert([namespace, claim], name)
            {
                bail!("the pods {other} and {name} both write to the claim {namespace}/{claim}");
            }
        }
    }
    Ok(())
}
