//! Finds why no update can give a live object its past content. Pure.
//!
//! # Source
//! The validation of updates in `k8s.io/kubernetes/pkg/apis`.

use std::fmt;

use crate::content::Content;

struct ImmutableFields {
    kinds: &'static [&'static str],
    paths: &'static [&'static str],
}

const IMMUTABLE: &[ImmutableFields] = &[
    ImmutableFields {
        kinds: &["apps/DaemonSet", "apps/Deployment", "apps/ReplicaSet"],
        paths: &["/spec/selector"],
    },
    ImmutableFields {
        kinds: &["apps/StatefulSet"],
        paths: &[
            "/spec/selector",
            "/spec/serviceName",
            "/spec/podManagementPolicy",
            "/spec/volumeClaimTemplates",
        ],
    },
    ImmutableFields { kinds: &["batch/Job"], paths: &["/spec/selector", "/spec/template"] },
    ImmutableFields { kinds: &["Pod"], paths: &["/spec"] },
    ImmutableFields { kinds: &["Secret"], paths: &["/type"] },
    ImmutableFields {
        kinds: &[
            "rbac.authorization.k8s.io/ClusterRoleBinding",
            "rbac.authorization.k8s.io/RoleBinding",
        ],
        paths: &["/roleRef"],
    },
    ImmutableFields {
        kinds: &["storage.k8s.io/StorageClass"],
        paths: &["/provisioner", "/parameters", "/reclaimPolicy", "/volumeBindingMode"],
    },
    ImmutableFields { kinds: &["scheduling.k8s.io/PriorityClass"], paths: &["/value"] },
    ImmutableFields {
        kinds: &["apiextensions.k8s.io/CustomResourceDefinition"],
        paths: &["/spec/scope", "/spec/names/kind"],
    },
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The object was created again with another value in the field at this path.
    Immutable(&'static str),
    /// The claim is bound to another volume.
    OtherVolume,
    /// Some pods had an earlier template, to which the live workload would not return.
    Rollout,
    /// The API server has changed its storage format, so the fields cannot be combined.
    Encoding,
    /// The object was created again, and encryption makes its UID impossible to keep.
    Encrypted,
}

impl Obstacle {
    pub(super) fn find(past: &Content, live: &Content) -> Option<Self> {
        let differs = |path: &str| past.differs_from(live, path);
        let is_recreated = differs("/metadata/uid");
        let kind = past.kind();
        match &*kind {
            "PersistentVolumeClaim"
                if past.has("/spec/volumeName") && differs("/spec/volumeName") =>
            {
                return Some(Self::OtherVolume);
            }
            "apps/StatefulSet"
                if past.number("/spec/updateStrategy/rollingUpdate/partition") > 0
                    && past.at("/status/currentRevision") != past.at("/status/updateRevision")
                    && differs("/status/currentRevision")
                    && (is_recreated || !live.has("/metadata/deletionTimestamp")) =>
            {
                return Some(Self::Rollout);
            }
            "apps/Deployment"
                if is_recreated
                    && past.number("/status/updatedReplicas") < past.number("/status/replicas") =>
            {
                return Some(Self::Rollout);
            }
            _ => {}
        }
        if !is_recreated {
            return None;
        }
        let is_headless = |service: &Content| service.text("/spec/clusterIP") == "None";
        let paths: &[&str] = match &*kind {
            "Service" if is_headless(past) != is_headless(live) => &["/spec/clusterIP"],
            "ConfigMap" | "Secret" if live.at("/immutable") == true => {
                &["/data", "/binaryData", "/type"]
            }
            kind => IMMUTABLE.iter().find(|fields| fields.kinds.contains(&kind))?.paths,
        };
        paths.iter().copied().find(|path| differs(path)).map(Self::Immutable)
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Immutable(path) => {
                let field = path.trim_start_matches('/').replace('/', ".");
                write!(f, "it was created again with another {field}, which is immutable")
            }
            Self::OtherVolume => f.write_str("the claim is not bound to its earlier volume"),
            Self::Rollout => f.write_str(
                "it was in the middle of a rollout, and an update cannot bring the pods of the \
                 older template back",
            ),
            Self::Encoding => f.write_str("the API server now stores it in another format"),
            Self::Encrypted => {
                f.write_str("it was created again, and encryption makes its UID impossible to keep")
            }
        }
    }
}
