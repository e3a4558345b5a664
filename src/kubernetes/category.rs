//! Tells the objects that users write from those that Kubernetes maintains by itself. Pure.

use crate::formats::{ENCRYPTED, may_be_object};
use crate::key_layout::part_from_end;
use crate::object::{Object, is_finished_job};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Category {
    /// Nothing else would bring the key back. Every key outside of Kubernetes is data.
    Data,
    /// A controller creates the object again from its owner. A restored pod would run beside its
    /// replacement, because a kubelet starts every pod that is bound to its node.
    Rebuilt,
    /// A workload's record of a template or of a finished run. The controller would rebuild at most
    /// the newest, so the object returns with its owner, and only then.
    History,
    /// Events, heartbeats and leader elections, whose past values are of no use.
    Transient,
    /// A Job that is not known to have finished. It runs again if it is restored.
    UnfinishedJob,
    /// Encryption hides whether a controller rebuilds the object.
    Hidden,
}

enum Scope {
    Namespaced,
    Cluster,
}

enum Condition {
    Always,
    Named(&'static str),
    HasController,
    /// Other controllers may keep data in such objects.
    ControlledBy(&'static [&'static str]),
    /// A pod controls the claim. That is rare, so an encrypted claim counts as data.
    BelongsToPod,
    /// Has one of these labels or annotations.
    MarkedWith(&'static [&'static str]),
    IsUnfinished,
}

struct Rule {
    /// The directory in the key, above any namespace.
    resource: &'static str,
    /// A custom resource can have the same name in another API group.
    group: &'static str,
    scope: Scope,
    condition: Condition,
    category: Category,
}

/// The first rule that applies decides.
const RULES: &[Rule] = &[
    Rule {
        resource: "events",
        group: "",
        scope: Scope::Namespaced,
        condition: Condition::Always,
        category: Category::Transient,
    },
    Rule {
        resource: "leases",
        group: "coordination.k8s.io",
        scope: Scope::Namespaced,
        condition: Condition::Always,
        category: Category::Transient,
    },
    Rule {
        resource: "masterleases",
        group: "",
        scope: Scope::Cluster,
        condition: Condition::Always,
        category: Category::Transient,
    },
    Rule {
        resource: "peerserverleases",
        group: "",
        scope: Scope::Cluster,
        condition: Condition::Always,
        category: Category::Transient,
    },
    Rule {
        resource: "persistentvolumeclaims",
        group: "",
        scope: Scope::Namespaced,
        condition: Condition::BelongsToPod,
        category: Category::Rebuilt,
    },
    Rule {
        resource: "resourceclaims",
        group: "resource.k8s.io",
        scope: Scope::Namespaced,
        condition: Condition::BelongsToPod,
        category: Category::Rebuilt,
    },
    Rule {
        resource: "pods",
        group: "",
        scope: Scope::Namespaced,
        condition: Condition::HasController,
        category: Category::Rebuilt,
    },
    Rule {
        resource: "replicasets",
        group: "apps",
        scope: Scope::Namespaced,
        condition: Condition::ControlledBy(&["Deployment"]),
        category: Category::History,
    },
    Rule {
        resource: "controllerrevisions",
        group: "apps",
        scope: Scope::Namespaced,
        condition: Condition::ControlledBy(&["DaemonSet", "StatefulSet"]),
        category: Category::History,
    },
    Rule {
        resource: "endpointslices",
        group: "discovery.k8s.io",
        scope: Scope::Namespaced,
        condition: Condition::ControlledBy(&["Endpoints", "Service"]),
        category: Category::Rebuilt,
    },
    Rule {
        resource: "endpoints",
        group: "",
        scope: Scope::Namespaced,
        condition: Condition::MarkedWith(&[
            "endpoints.kubernetes.io/last-change-trigger-time",
            "endpoints.kubernetes.io/managed-by",
        ]),
        category: Category::Rebuilt,
    },
    Rule {
        resource: "ciliumendpoints",
        group: "cilium.io",
        scope: Scope::Namespaced,
        condition: Condition::Always,
        category: Category::Rebuilt,
    },
    Rule {
        resource: "configmaps",
        group: "",
        scope: Scope::Namespaced,
        condition: Condition::Named("kube-root-ca.crt"),
        category: Category::Rebuilt,
    },
    Rule {
        resource: "ipaddresses",
        group: "networking.k8s.io",
        scope: Scope::Cluster,
        condition: Condition::Always,
        category: Category::Rebuilt,
    },
    Rule {
        resource: "ranges",
        group: "",
        scope: Scope::Cluster,
        condition: Condition::Always,
        category: Category::Rebuilt,
    },
    Rule {
        resource: "volumeattachments",
        group: "storage.k8s.io",
        scope: Scope::Cluster,
        condition: Condition::Always,
        category: Category::Rebuilt,
    },
    Rule {
        resource: "jobs",
        group: "batch",
        scope: Scope::Namespaced,
        condition: Condition::IsUnfinished,
        category: Category::UnfinishedJob,
    },
    Rule {
        resource: "jobs",
        group: "batch",
        scope: Scope::Namespaced,
        condition: Condition::ControlledBy(&["CronJob"]),
        category: Category::History,
    },
];

impl Category {
    pub fn of(key: &[u8], value: &[u8]) -> Self {
        let rules = RULES.iter().filter(|rule| rule.matches_key(key));
        let mut categories = rules.filter_map(|rule| rule.apply(key, value));
        categories.next().unwrap_or(Self::Data)
    }

    /// True if the object changes and disappears in the normal course of a cluster.
    pub fn is_background(self) -> bool {
        matches!(self, Self::Rebuilt | Self::History | Self::Transient)
    }
}

impl Rule {
    fn matches_key(&self, key: &[u8]) -> bool {
        let place = match self.scope {
            Scope::Namespaced => 2,
            Scope::Cluster => 1,
        };
        let has_name = |name: &str| part_from_end(key, 0) == Some(name.as_bytes());
        part_from_end(key, place) == Some(self.resource.as_bytes())
            && !matches!(self.condition, Condition::Named(name) if !has_name(name))
    }

    fn apply(&self, key: &[u8], value: &[u8]) -> Option<Category> {
        if value.starts_with(ENCRYPTED) {
            return self.apply_to_encrypted();
        }
        if !may_be_object(value) {
            return None;
        }
        let object = Object::parse(key, value)?;
        let is_cluster_wide = matches!(self.scope, Scope::Cluster);
        if object.group() != self.group || is_cluster_wide && !object.namespace().is_empty() {
            return None;
        }
        let holds = match self.condition {
            Condition::Always | Condition::Named(_) => true,
            Condition::HasController => object.controller_kind().is_some(),
            Condition::ControlledBy(kinds) => {
                object.controller_kind().is_some_and(|kind| kinds.contains(&kind))
            }
            Condition::BelongsToPod => object.controller_kind() == Some("Pod"),
            Condition::MarkedWith(names) => {
                names.iter().any(|name| object.has_label_or_annotation(name))
            }
            Condition::IsUnfinished => !is_finished_job(value),
        };
        holds.then_some(self.category)
    }

    fn apply_to_encrypted(&self) -> Option<Category> {
        // The key may also be that of a Secret in a namespace with the resource's name.
        if matches!(self.scope, Scope::Cluster) {
            return None;
        }
        match self.condition {
            Condition::Always | Condition::Named(_) | Condition::IsUnfinished => {
                Some(self.category)
            }
            Condition::HasController | Condition::ControlledBy(_) | Condition::MarkedWith(_) => {
                Some(Category::Hidden)
            }
            Condition::BelongsToPod => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::Category::{self, Data, Hidden, History, Rebuilt, Transient, UnfinishedJob};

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
            json!({"namespace": "n", "ownerReferences": [owner]})
        };
        let plain = json!({"namespace": "n"});
        let managed = json!({"labels": {"endpoints.kubernetes.io/managed-by": "controller"}});
        for (path, api_version, metadata, expected) in [
            ("pods/n/a", "v1", &owned("Cluster", true), Rebuilt),
            ("pods/n/a", "v1", &owned("ConfigMap", false), Data),
            ("pods/n/a", "v1", &plain, Data),
            ("replicasets/n/a", "apps/v1", &owned("Deployment", true), History),
            ("controllerrevisions/n/a", "apps/v1", &owned("StatefulSet", true), History),
            ("persistentvolumeclaims/n/a", "v1", &owned("Pod", true), Rebuilt),
            ("persistentvolumeclaims/n/a", "v1", &owned("StatefulSet", true), Data),
            ("resourceclaims/n/a", "resource.k8s.io/v1", &owned("Pod", true), Rebuilt),
            ("jobs/n/a", "batch/v1", &owned("CronJob", true), UnfinishedJob),
            ("peerserverleases/a", "v1", &json!({}), Transient),
            ("controllerrevisions/n/a", "apps/v1", &owned("Machine", true), Data),
            ("services/endpoints/n/a", "v1", &managed, Rebuilt),
            ("services/endpoints/n/a", "v1", &plain, Data),
            ("configmaps/n/kube-root-ca.crt", "v1", &plain, Rebuilt),
            ("configmaps/n/settings", "v1", &plain, Data),
            ("configmaps/ranges/settings", "v1", &plain, Data),
            ("ranges/servicenodeports", "v1", &json!({}), Rebuilt),
            ("events/n/a", "v1", &plain, Transient),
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
            ("/registry/leases/n/a", Transient),
            ("/registry/secrets/n/a", Data),
            ("/registry/persistentvolumeclaims/n/a", Data),
            ("/registry/secrets/ranges/a", Data),
        ] {
            let found = Category::of(key.as_bytes(), b"k8s:enc:aescbc:v1:key:");
            assert_eq!(found, expected, "{key}");
        }
    }
}
