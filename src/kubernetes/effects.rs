//! Reads the objects whose return has effects that an operator must know of, and the live objects
//! that show those effects. Pure.

use std::collections::BTreeSet;
use std::fmt;

use crate::content::Content;
use crate::key_layout::{ancestor, is_volume, part_from_end};
use crate::object::{Object, claim_key_of};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObjectName {
    pub namespace: String,
    pub name: String,
}

impl ObjectName {
    fn of(object: &Content) -> Self {
        Self {
            namespace: object.text("/metadata/namespace").to_owned(),
            name: object.text("/metadata/name").to_owned(),
        }
    }
}

impl fmt::Display for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

/// `None` unless the value is an object of this kind. The key spares decoding other values.
fn parse(key: &[u8], value: &[u8], directory: &str, kind: &str) -> Option<Content> {
    if part_from_end(key, 2) != Some(directory.as_bytes()) {
        return None;
    }
    Content::of(value).filter(|object| object.kind() == kind)
}

/// The prefix of the pods in a workload's namespace.
pub fn pods_beside(workload: &[u8]) -> Option<Vec<u8>> {
    Some([ancestor(workload, 3)?, b"pods/", part_from_end(workload, 1)?, b"/"].concat())
}

pub struct Pod(Content);

impl Pod {
    pub fn parse(key: &[u8], value: &[u8]) -> Option<Self> {
        parse(key, value, "pods", "Pod").map(Self)
    }

    pub fn name(&self) -> ObjectName {
        ObjectName::of(&self.0)
    }

    fn controller(&self, kind: &str) -> Option<&str> {
        let mut owners = self.0.list("/metadata/ownerReferences").iter();
        owners.find(|owner| owner["controller"] == true && owner["kind"] == kind)?["name"].as_str()
    }

    fn is_terminating(&self) -> bool {
        self.0.has("/metadata/deletionTimestamp")
    }

    fn is_ready(&self) -> bool {
        let mut conditions = self.0.list("/status/conditions").iter();
        conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
    }

    fn mounts_volume(&self) -> bool {
        let mut volumes = self.0.list("/spec/volumes").iter();
        volumes.any(|volume| volume["persistentVolumeClaim"].is_object())
    }
}

pub struct Deployment {
    name: Vec<u8>,
}

impl Deployment {
    /// Decodes only the metadata, which is much faster.
    pub fn parse(key: &[u8], value: &[u8]) -> Option<Self> {
        let is_deployment = part_from_end(key, 2)? == b"deployments"
            && Object::parse(key, value)?.group() == "apps";
        let name = part_from_end(key, 0).filter(|_| is_deployment)?;
        Some(Self { name: name.to_vec() })
    }

    /// True for a pod that may still write to its volume. A ReplicaSet replaces a terminating pod
    /// at once, even under the strategy `Recreate`.
    pub fn would_run_beside(&self, pod: &Pod) -> bool {
        let owner = pod.controller("ReplicaSet").and_then(|name| name.rsplit_once('-'));
        owner.is_some_and(|(deployment, _)| deployment.as_bytes() == self.name)
            && pod.is_terminating()
            && pod.mounts_volume()
    }
}

pub struct StatefulSet(Content);

impl StatefulSet {
    pub fn parse(key: &[u8], value: &[u8]) -> Option<Self> {
        parse(key, value, "statefulsets", "apps/StatefulSet").map(Self)
    }

    /// True for a pod of another template that the controller does not replace: it waits for the
    /// pod to become ready, or replaces no pod at all.
    pub fn would_keep(&self, pod: &Pod) -> bool {
        let revision = pod.0.at("/metadata/labels/controller-revision-hash");
        let own = ["/status/currentRevision", "/status/updateRevision"].map(|path| self.0.at(path));
        let is_manual = self.0.text("/spec/updateStrategy/type") == "OnDelete";
        pod.controller("StatefulSet") == Some(self.0.text("/metadata/name"))
            && !own.contains(&revision)
            && !pod.is_terminating()
            && (is_manual || !pod.is_ready())
    }
}

/// A CronJob that is not suspended.
pub struct ActiveCronJob {
    pub name: ObjectName,
    /// The controller starts a Job at once if a run was due after this time.
    pub scheduled_until: String,
}

impl ActiveCronJob {
    pub fn parse(key: &[u8], value: &[u8]) -> Option<Self> {
        let cron_job = parse(key, value, "cronjobs", "batch/CronJob")?;
        let last_run = cron_job.at("/status/lastScheduleTime").as_str();
        let scheduled_until = last_run.unwrap_or(cron_job.text("/metadata/creationTimestamp"));
        (cron_job.at("/spec/suspend") != true).then(|| Self {
            name: ObjectName::of(&cron_job),
            scheduled_until: scheduled_until.to_owned(),
        })
    }
}

pub struct Service {
    pub name: ObjectName,
    /// Those that only one Service may have, such as "node port 30080".
    pub addresses: BTreeSet<String>,
}

impl Service {
    pub fn parse(key: &[u8], value: &[u8]) -> Option<Self> {
        let service = parse(key, value, "specs", "Service")?;
        let ips = service.list("/spec/clusterIPs").iter().filter_map(|ip| ip.as_str());
        let ips = ips.filter(|ip| *ip != "None").map(|ip| format!("cluster IP {ip}"));
        let ports = service.list("/spec/ports").iter().map(|port| &port["nodePort"]);
        let ports = ports.chain([service.at("/spec/healthCheckNodePort")]);
        let ports = ports.filter_map(|port| Some(format!("node port {}", port.as_i64()?)));
        Some(Self { name: ObjectName::of(&service), addresses: ips.chain(ports).collect() })
    }
}

pub(crate) fn is_retained_volume(object: &Content) -> bool {
    object.kind() == "PersistentVolume"
        && object.text("/spec/persistentVolumeReclaimPolicy") == "Retain"
}

/// A PersistentVolume whose disk Kubernetes deletes unless this very claim exists.
pub struct ReclaimableVolume {
    pub claim_key: Vec<u8>,
    pub claim_uid: String,
}

impl ReclaimableVolume {
    pub fn parse(key: &[u8], value: &[u8]) -> Option<Self> {
        let volume = is_volume(key).then(|| Content::of(value))??;
        let claim_uid = volume.at("/spec/claimRef/uid").as_str()?.to_owned();
        let claim_key = claim_key_of(key, value)?;
        (!is_retained_volume(&volume)).then_some(Self { claim_key, claim_uid })
    }
}
