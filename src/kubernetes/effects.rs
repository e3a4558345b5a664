//! Reads the objects whose return has effects that an operator must know of, and the live objects
//! that show those effects. Pure.

use serde_json::Value;

use crate::content::Content;
use crate::key_layout::{ancestor, is_claim, is_volume, part_from_end, resource_of};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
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

/// `None` unless the value is an object of this kind. The key spares decoding other values.
fn parse(key: &[u8], value: &[u8], directory: &str, kind: &str) -> Option<Content> {
    if resource_of(key) != directory.as_bytes() {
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

    /// The key of the Deployment or the StatefulSet to which the pod at `key` belongs.
    pub fn workload_key(&self, key: &[u8]) -> Option<Vec<u8>> {
        let mut owners = self.0.list("/metadata/ownerReferences").iter();
        let owner = owners.find(|owner| owner["controller"] == true)?;
        let (resource, name) = match (owner["kind"].as_str()?, owner["name"].as_str()?) {
            ("ReplicaSet", name) => ("deployments", name.rsplit_once('-')?.0),
            ("StatefulSet", name) => ("statefulsets", name),
            _ => return None,
        };
        let path = format!("{resource}/{}/{name}", self.0.text("/metadata/namespace"));
        Some([ancestor(key, 3)?, path.as_bytes()].concat())
    }

    /// True for a Deployment's pod that may still write to its volume. A ReplicaSet replaces a
    /// terminating pod at once, even under the strategy `Recreate`.
    pub fn would_run_beside(&self, workload_key: &[u8]) -> bool {
        let mut volumes = self.0.list("/spec/volumes").iter();
        resource_of(workload_key) == b"deployments"
            && self.0.has("/metadata/deletionTimestamp")
            && volumes.any(|volume| volume["persistentVolumeClaim"].is_object())
    }

    /// True for a pod of another template that its StatefulSet does not replace: the controller
    /// waits for the pod to become ready, or replaces no pod at all.
    pub fn would_be_kept_by(&self, workload_key: &[u8], workload: &[u8]) -> bool {
        parse(workload_key, workload, "statefulsets", "apps/StatefulSet").is_some_and(|set| {
            let revision = self.0.at("/metadata/labels/controller-revision-hash");
            let is_manual = set.text("/spec/updateStrategy/type") == "OnDelete";
            !revisions_of(&set).contains(&revision)
                && !self.0.has("/metadata/deletionTimestamp")
                && (is_manual || !self.0.has_condition("Ready"))
        })
    }
}

fn revisions_of(stateful_set: &Content) -> [&Value; 2] {
    ["/status/currentRevision", "/status/updateRevision"].map(|path| stateful_set.at(path))
}

/// The name of a CronJob that is not suspended.
pub fn active_cron_job(key: &[u8], value: &[u8]) -> Option<ObjectName> {
    let cron_job = parse(key, value, "cronjobs", "batch/CronJob")?;
    (cron_job.at("/spec/suspend") != true).then(|| ObjectName::of(&cron_job))
}

/// The addresses that only one Service or one Node may have, such as "node port 30080".
pub fn addresses_of(value: &[u8]) -> Vec<String> {
    let Some(object) = Content::of(value) else {
        return Vec::new();
    };
    let texts = |path| object.list(path).iter().filter_map(|address| address.as_str());
    let ips = texts("/spec/clusterIPs").filter(|ip| *ip != "None");
    let ips = ips.map(|ip| format!("cluster IP {ip}"));
    let networks = texts("/spec/podCIDRs").map(|network| format!("pod network {network}"));
    let ports = object.list("/spec/ports").iter().map(|port| &port["nodePort"]);
    let ports = ports.chain([object.at("/spec/healthCheckNodePort")]);
    let ports = ports.filter_map(|port| Some(format!("node port {}", port.as_i64()?)));
    ips.chain(networks).chain(ports).collect()
}

/// A PersistentVolume, with the claim to which it is bound, or was bound last.
pub struct Volume {
    /// Empty without a claim.
    pub claim_uid: String,
    pub(crate) claim_namespace: String,
    pub claim_key: Vec<u8>,
    pub is_retained: bool,
    /// Kubernetes has noticed that the claim is gone.
    pub is_released: bool,
}

impl Volume {
    pub fn parse(key: &[u8], value: &[u8]) -> Option<Self> {
        let volume = is_volume(key).then(|| Content::of(value))??;
        let namespace = volume.text("/spec/claimRef/namespace");
        let name = volume.text("/spec/claimRef/name");
        let path = format!("persistentvolumeclaims/{namespace}/{name}");
        Some(Self {
            claim_uid: volume.text("/spec/claimRef/uid").to_owned(),
            claim_namespace: namespace.to_owned(),
            claim_key: [ancestor(key, 2)?, path.as_bytes()].concat(),
            is_retained: volume.text("/spec/persistentVolumeReclaimPolicy") == "Retain",
            is_released: matches!(volume.text("/status/phase"), "Released" | "Failed"),
        })
    }
}

/// The key of the PersistentVolume to which the claim at `key` is bound.
pub fn volume_key_of(key: &[u8], value: &[u8]) -> Option<Vec<u8>> {
    let claim = is_claim(key).then(|| Content::of(value))??;
    let name = claim.at("/spec/volumeName").as_str()?;
    Some([ancestor(key, 3)?, b"persistentvolumes/", name.as_bytes()].concat())
}

/// True for a workload with pods of two templates. No update brings those of the older one back.
pub fn is_in_rollout(key: &[u8], value: &[u8]) -> bool {
    let deployment = parse(key, value, "deployments", "apps/Deployment");
    deployment
        .is_some_and(|it| it.number("/status/updatedReplicas") < it.number("/status/replicas"))
        || parse(key, value, "statefulsets", "apps/StatefulSet")
            .is_some_and(|set| matches!(revisions_of(&set), [old, new] if old != new))
}

/// The versions that a CustomResourceDefinition lists. `None` if the value is no definition.
pub fn defined_versions(definition: &[u8]) -> Option<Vec<String>> {
    let definition = Content::of(definition)?;
    let versions = definition.at("/spec/versions").as_array()?.iter();
    versions.map(|version| Some(version["name"].as_str()?.to_owned())).collect()
}
