//! The workloads of the table: their manifests, and the pods that they have before an accident.

use serde_json::{Value, json};

/// The kubelet never reports a pod as ready if its image starts with this word.
pub(super) const BROKEN: &str = "broken";
pub(super) const FINALIZER: &str = "example.com/cleanup";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Workload {
    /// A Deployment with the strategy `Recreate`, whose pod writes to a volume.
    Recreate,
    /// A Deployment whose second template never becomes ready.
    StuckRollout,
    /// A StatefulSet whose partition keeps the first pod at the first template.
    Partitioned,
    DaemonSet,
    /// A CronJob with a finished Job.
    CronJob,
    /// A custom resource with a finalizer.
    Widget,
}

impl Workload {
    pub(super) const ALL: [Self; 6] = [
        Self::Recreate,
        Self::StuckRollout,
        Self::Partitioned,
        Self::DaemonSet,
        Self::CronJob,
        Self::Widget,
    ];

    fn api_version(self) -> &'static str {
        match self {
            Self::Recreate | Self::StuckRollout | Self::Partitioned | Self::DaemonSet => "apps/v1",
            Self::CronJob => "batch/v1",
            Self::Widget => "example.com/v1",
        }
    }

    pub(super) fn kind(self) -> &'static str {
        match self {
            Self::Recreate | Self::StuckRollout => "Deployment",
            Self::Partitioned => "StatefulSet",
            Self::DaemonSet => "DaemonSet",
            Self::CronJob => "CronJob",
            Self::Widget => "Widget",
        }
    }

    pub(super) fn collection(self, namespace: &str) -> String {
        let resource = self.kind().to_lowercase();
        format!("/apis/{}/namespaces/{namespace}/{resource}s", self.api_version())
    }

    pub(super) fn manifest(self, image: &str) -> Value {
        let selector = json!({"matchLabels": {"app": "app"}});
        let mut spec = match self {
            Self::Recreate => json!({"selector": selector, "strategy": {"type": "Recreate"}}),
            Self::StuckRollout => json!({"selector": selector, "replicas": 2}),
            Self::Partitioned => json!({
                "selector": selector,
                "replicas": 2,
                "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"partition": 1}},
                "volumeClaimTemplates": [claim()],
            }),
            Self::DaemonSet => json!({"selector": selector}),
            Self::CronJob => json!({"schedule": "0 0 29 2 *"}),
            Self::Widget => json!({}),
        };
        for (name, value) in self.release(image)["spec"].as_object().into_iter().flatten() {
            spec[name] = value.clone();
        }
        let finalizers = if self == Self::Widget { json!([FINALIZER]) } else { json!([]) };
        json!({
            "apiVersion": self.api_version(),
            "kind": self.kind(),
            "metadata": {"name": "app", "finalizers": finalizers},
            "spec": spec,
        })
    }

    /// A merge patch that sets the image.
    pub(super) fn release(self, image: &str) -> Value {
        let mut template = json!({
            "metadata": {"labels": {"app": "app"}},
            "spec": {"containers": [{"name": "app", "image": image}]},
        });
        match self {
            Self::Widget => return json!({"spec": {"image": image}}),
            Self::CronJob => {
                template["spec"]["restartPolicy"] = json!("Never");
                return json!({"spec": {"jobTemplate": {"spec": {"template": template}}}});
            }
            Self::Recreate => {
                let volume =
                    json!({"name": "data", "persistentVolumeClaim": {"claimName": "data"}});
                template["spec"]["volumes"] = json!([volume]);
            }
            Self::StuckRollout | Self::Partitioned | Self::DaemonSet => {}
        }
        json!({"spec": {"template": template}})
    }

    /// The image of a release that is still incomplete at the time of the accident.
    pub(super) fn second_image(self) -> Option<&'static str> {
        match self {
            Self::StuckRollout => Some("broken-v2"),
            Self::Partitioned => Some("v2"),
            Self::Recreate | Self::DaemonSet | Self::CronJob | Self::Widget => None,
        }
    }

    /// The pods after the first release, in the form of `State::pods`.
    pub(super) fn first_pods(self) -> &'static [&'static str] {
        match self {
            Self::Recreate | Self::DaemonSet => &["v1"],
            Self::StuckRollout => &["v1", "v1"],
            Self::Partitioned => &["v1 in app-0", "v1 in app-1"],
            Self::CronJob | Self::Widget => &[],
        }
    }

    /// The pods before the accident, which must also exist after the undo.
    pub(super) fn pods(self) -> &'static [&'static str] {
        match self {
            Self::StuckRollout => &["broken-v2", "v1", "v1"],
            Self::Partitioned => &["v1 in app-0", "v2 in app-1"],
            Self::Recreate | Self::DaemonSet | Self::CronJob | Self::Widget => self.first_pods(),
        }
    }
}

pub(super) fn claim() -> Value {
    json!({
        "metadata": {"name": "data"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
    })
}

pub(super) fn widget_definition() -> Value {
    let schema = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    let version = json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}});
    json!({
        "metadata": {"name": "widgets.example.com"},
        "spec": {
            "group": "example.com",
            "scope": "Namespaced",
            "names": {"plural": "widgets", "kind": "Widget"},
            "versions": [version],
        },
    })
}
