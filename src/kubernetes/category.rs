//! Tells the objects that users write from those that Kubernetes maintains by itself. Pure.

use crate::content::Content;
use crate::formats::{ENCRYPTED, may_be_object};
use crate::key_layout::{cluster_resource_of, resource_of};
use crate::object::Object;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Category {
    /// Nothing else would bring the key back. Every key outside of Kubernetes is data.
    Data,
    /// Kubernetes creates the object again, or has no use for its past value. A restored pod would
    /// run beside its replacement, because a kubelet starts every pod that is bound to its node.
    Rebuilt,
    /// A workload's record of a template or of a finished run. The controller would rebuild at most
    /// the newest, so the object returns with its owner, and only then.
    History,
    /// A pod without a controller, which may have finished its task.
    BarePod,
    /// A Job that is not known to have finished. It runs again if it is restored.
    UnfinishedJob,
    /// Encryption hides whether a controller rebuilds the object.
    Hidden,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    Namespaced,
    Cluster,
}

struct Resource {
    /// The directory in the key, above any namespace.
    name: &'static str,
    /// A custom resource can have the same name in another API group.
    group: &'static str,
    scope: Scope,
}

/// Kubernetes maintains every object of these resources.
const MAINTAINED: [Resource; 8] = [
    Resource { name: "ciliumendpoints", group: "cilium.io", scope: Scope::Namespaced },
    Resource { name: "events", group: "", scope: Scope::Namespaced },
    Resource { name: "ipaddresses", group: "networking.k8s.io", scope: Scope::Cluster },
    Resource { name: "leases", group: "coordination.k8s.io", scope: Scope::Namespaced },
    Resource { name: "masterleases", group: "", scope: Scope::Cluster },
    Resource { name: "peerserverleases", group: "", scope: Scope::Cluster },
    Resource { name: "ranges", group: "", scope: Scope::Cluster },
    Resource { name: "volumeattachments", group: "storage.k8s.io", scope: Scope::Cluster },
];

/// The labels and annotations of objects that Kubernetes derives from others.
const DERIVED: [&str; 3] = [
    "endpoints.kubernetes.io/last-change-trigger-time",
    "endpoints.kubernetes.io/managed-by",
    "kube-aggregator.kubernetes.io/automanaged",
];

impl Category {
    pub fn of(key: &[u8], value: &[u8]) -> Self {
        if !may_be_object(value) {
            return Self::Data;
        }
        let is_root_certificate =
            resource_of(key) == b"configmaps" && key.ends_with(b"/kube-root-ca.crt");
        if is_root_certificate || MAINTAINED.iter().any(|resource| resource.has(key, value)) {
            return Self::Rebuilt;
        }
        let resource = resource_of(key);
        let (group, if_encrypted) = match resource {
            b"apiregistration.k8s.io" => ("apiregistration.k8s.io", Self::Data),
            b"controllerrevisions" | b"replicasets" => ("apps", Self::Hidden),
            b"endpoints" | b"pods" => ("", Self::Hidden),
            b"endpointslices" => ("discovery.k8s.io", Self::Hidden),
            b"jobs" => ("batch", Self::UnfinishedJob),
            b"persistentvolumeclaims" => ("", Self::Data),
            b"resourceclaims" => ("resource.k8s.io", Self::Data),
            _ => return Self::Data,
        };
        if value.starts_with(ENCRYPTED) {
            return if_encrypted;
        }
        let object = Object::parse(value).filter(|object| object.group() == group);
        object.map_or(Self::Data, |object| Self::by_controller(resource, &object, value))
    }

    /// Other controllers than those of Kubernetes may keep data in objects of these resources.
    fn by_controller(resource: &[u8], object: &Object, value: &[u8]) -> Self {
        let is_derived = DERIVED.iter().any(|name| object.has_label_or_annotation(name));
        let is_finished =
            |job: Content| job.has_condition("Complete") || job.has_condition("Failed");
        match (resource, object.controller_kind()) {
            (b"pods", None) => Self::BarePod,
            (b"pods", Some(_)) | (b"endpointslices", Some("Endpoints" | "Service")) => {
                Self::Rebuilt
            }
            (b"apiregistration.k8s.io" | b"endpoints", _) if is_derived => Self::Rebuilt,
            (b"persistentvolumeclaims" | b"resourceclaims", Some("Pod"))
                if object.is_named_after_owner() =>
            {
                Self::Rebuilt
            }
            (b"jobs", _) if !Content::of(value).is_some_and(is_finished) => Self::UnfinishedJob,
            (b"jobs", Some("CronJob"))
            | (b"replicasets", Some("Deployment"))
            | (b"controllerrevisions", Some("DaemonSet" | "StatefulSet")) => Self::History,
            _ => Self::Data,
        }
    }

    /// True if the object changes and disappears in the normal course of a cluster.
    pub fn is_background(self) -> bool {
        matches!(self, Self::Rebuilt | Self::History)
    }

    /// True if the object's return starts a task that may already have run.
    pub fn may_run_again(self) -> bool {
        matches!(self, Self::BarePod | Self::UnfinishedJob)
    }
}

impl Resource {
    fn has(&self, key: &[u8], value: &[u8]) -> bool {
        let name = match self.scope {
            Scope::Namespaced => resource_of(key),
            Scope::Cluster => cluster_resource_of(key),
        };
        if name != self.name.as_bytes() {
            return false;
        }
        // The key may also be that of a Secret in a namespace with the resource's name.
        if value.starts_with(ENCRYPTED) {
            return self.scope == Scope::Namespaced;
        }
        Object::parse(value).is_some_and(|object| {
            object.group() == self.group
                && (self.scope == Scope::Namespaced || object.namespace().is_empty())
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::Category::{self, BarePod, Data, Hidden, History, Rebuilt, UnfinishedJob};

    fn category(path: &str, api_version: &str, metadata: &Value, status: &Value) -> Category {
        let object =
            json!({"apiVersion": api_version, "kind": "K", "metadata": metadata, "status": status});
        let key = format!("/registry/{path}");
        Category::of(key.as_bytes(), object.to_string().as_bytes())
    }

    #[test]
    fn only_an_object_that_returns_by_itself_is_rebuilt() {
        let owned = |kind: &str, controller: bool| {
            let owner = json!({
                "apiVersion": "v1", "kind": kind, "name": "a", "uid": "1", "controller": controller
            });
            json!({"name": "a-scratch", "namespace": "n", "ownerReferences": [owner]})
        };
        let mut of_removed_replica = owned("Pod", true);
        of_removed_replica["name"] = json!("data-a");
        let plain = json!({"namespace": "n"});
        let local = json!({"labels": {"kube-aggregator.kubernetes.io/automanaged": "true"}});
        let managed = json!({"labels": {"endpoints.kubernetes.io/managed-by": "controller"}});
        for (path, api_version, metadata, expected) in [
            ("pods/n/a", "v1", &owned("Cluster", true), Rebuilt),
            ("pods/n/a", "v1", &owned("ConfigMap", false), BarePod),
            ("pods/n/a", "v1", &plain, BarePod),
            ("replicasets/n/a", "apps/v1", &owned("Deployment", true), History),
            ("controllerrevisions/n/a", "apps/v1", &owned("StatefulSet", true), History),
            ("persistentvolumeclaims/n/a", "v1", &owned("Pod", true), Rebuilt),
            ("persistentvolumeclaims/n/a", "v1", &of_removed_replica, Data),
            ("persistentvolumeclaims/n/a", "v1", &owned("StatefulSet", true), Data),
            ("resourceclaims/n/a", "resource.k8s.io/v1", &owned("Pod", true), Rebuilt),
            ("jobs/n/a", "batch/v1", &owned("CronJob", true), UnfinishedJob),
            ("peerserverleases/a", "v1", &json!({}), Rebuilt),
            ("controllerrevisions/n/a", "apps/v1", &owned("Machine", true), Data),
            ("services/endpoints/n/a", "v1", &managed, Rebuilt),
            ("services/endpoints/n/a", "v1", &plain, Data),
            ("apiregistration.k8s.io/apiservices/a", "apiregistration.k8s.io/v1", &plain, Data),
            ("apiregistration.k8s.io/apiservices/a", "apiregistration.k8s.io/v1", &local, Rebuilt),
            ("configmaps/n/kube-root-ca.crt", "v1", &plain, Rebuilt),
            ("configmaps/n/settings", "v1", &plain, Data),
            ("configmaps/ranges/settings", "v1", &plain, Data),
            ("ranges/servicenodeports", "v1", &json!({}), Rebuilt),
            ("events/n/a", "v1", &plain, Rebuilt),
            ("example.com/events/n/a", "example.com/v1", &plain, Data),
        ] {
            let found = category(path, api_version, metadata, &json!({}));
            assert_eq!(found, expected, "{path}: {metadata}");
        }
        assert_eq!(Category::of(b"/app/events/n/a", b"text"), Data);
    }

    #[test]
    fn a_job_is_data_once_it_has_finished() {
        for (name, status, expected) in [
            ("Complete", "True", Data),
            ("Failed", "True", Data),
            ("Failed", "False", UnfinishedJob),
            ("Suspended", "True", UnfinishedJob),
        ] {
            let status = json!({"conditions": [{"type": name, "status": status}]});
            let found = category("jobs/n/a", "batch/v1", &json!({}), &status);
            assert_eq!(found, expected, "{status}");
        }
    }

    #[test]
    fn a_finished_job_of_a_cron_job_is_history() {
        let owner = json!({
            "apiVersion": "batch/v1", "kind": "CronJob", "name": "a", "uid": "1", "controller": true
        });
        let status = json!({"conditions": [{"type": "Complete", "status": "True"}]});
        let metadata = json!({"ownerReferences": [owner]});
        assert_eq!(category("jobs/n/a-1", "batch/v1", &metadata, &status), History);
    }

    #[test]
    fn an_encrypted_object_is_judged_by_its_key() {
        for (key, expected) in [
            ("/registry/pods/n/a", Hidden),
            ("/registry/jobs/n/a", UnfinishedJob),
            ("/registry/leases/n/a", Rebuilt),
            ("/registry/secrets/n/a", Data),
            ("/registry/persistentvolumeclaims/n/a", Data),
            ("/registry/secrets/ranges/a", Data),
        ] {
            let found = Category::of(key.as_bytes(), b"k8s:enc:aescbc:v1:key:");
            assert_eq!(found, expected, "{key}");
        }
    }
}
