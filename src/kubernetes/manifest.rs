//! Prepares the past content of an object for kubectl. Pure.
//!
//! A manifest has what a user writes. Whatever Kubernetes has given to the object comes from the
//! live object, or is left out. The API server decides whether it accepts the result.

use serde_json::Value;

use crate::content::Content;
use crate::display::{Decoded, yaml};
use crate::key_layout::{cluster_resource_of, is_container, resource_of};

/// The fields of any kind that the API server and the controllers write.
const MAINTAINED: [&str; 14] = [
    "/metadata/creationTimestamp",
    "/metadata/deletionGracePeriodSeconds",
    "/metadata/deletionTimestamp",
    "/metadata/finalizers",
    "/metadata/generation",
    "/metadata/ownerReferences",
    "/metadata/uid",
    "/metadata/annotations/deployment.kubernetes.io~1revision",
    "/metadata/annotations/deprecated.daemonset.template.generation",
    "/metadata/annotations/kubernetes.io~1service-account.uid",
    "/metadata/annotations/pv.kubernetes.io~1bind-completed",
    "/metadata/annotations/pv.kubernetes.io~1bound-by-controller",
    "/metadata/annotations/volume.kubernetes.io~1selected-node",
    "/status",
];
/// Such a token is valid only for one UID of its ServiceAccount.
const TOKEN_OF_ACCOUNT: &str = "kubernetes.io/service-account-token";
const RECLAIM_POLICY: &str = "/spec/persistentVolumeReclaimPolicy";
const SCALING_POLICY: &str = "/spec/persistentVolumeClaimRetentionPolicy/whenScaled";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest(Content);

impl Manifest {
    /// For `kubectl apply` in any cluster. `None` unless the object is readable.
    pub fn of(object: Decoded) -> Option<Self> {
        Some(Self::new(Content::of_decoded(object)?, None))
    }

    /// For `kubectl replace`. The live object's UID makes that fail in any other cluster. `None` if
    /// the update would change nothing, or if a value is no readable object.
    pub fn to_revert(past: &[u8], live: &[u8]) -> Option<Self> {
        let live = Content::of(live)?;
        let manifest = Self::new(Content::of(past)?, Some(&live));
        (manifest != Self::new(live.clone(), Some(&live))).then_some(manifest)
    }

    fn new(mut object: Content, live: Option<&Content>) -> Self {
        for path in MAINTAINED.iter().chain(assigned_fields(&object, live)) {
            object.set(path, live.map_or(Value::Null, |live| live.at(path).clone()));
        }
        // Under the policy `Delete`, a released volume and a removed replica lose their disks.
        if object.has(RECLAIM_POLICY)
            && live.is_none_or(|live| live.text(RECLAIM_POLICY) == "Retain")
        {
            object.set(RECLAIM_POLICY, "Retain".into());
        }
        let replicas = object.number("/spec/replicas");
        if object.has(SCALING_POLICY)
            && live.is_none_or(|live| live.number("/spec/replicas") > replicas)
        {
            object.set(SCALING_POLICY, "Retain".into());
        }
        Self(object)
    }

    pub fn to_yaml(&self) -> Option<String> {
        yaml::of_object(self.0.at("").as_object()?)
    }
}

/// The addresses, bindings and tokens that Kubernetes gives to an object.
fn assigned_fields(past: &Content, live: Option<&Content>) -> &'static [&'static str] {
    let is_headless = |service: &Content| service.text("/spec/clusterIP") == "None";
    match &*past.kind() {
        "Service" if is_headless(past) || live.is_some_and(is_headless) => &[],
        "Service" => &["/spec/clusterIP", "/spec/clusterIPs"],
        "Node" => &["/spec/podCIDR", "/spec/podCIDRs"],
        "Secret" if past.text("/type") == TOKEN_OF_ACCOUNT => &["/data"],
        "Pod" => &["/spec/nodeName"],
        "PersistentVolume" if live.is_some() => &["/spec/claimRef"],
        "PersistentVolume" => &["/spec/claimRef/uid", "/spec/claimRef/resourceVersion"],
        // An update can only enlarge a claim.
        "PersistentVolumeClaim" if live.is_some() => &["/spec"],
        _ => &[],
    }
}

/// kubectl sends the objects in the order of its input.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ApplyOrder {
    Container,
    /// Kubernetes deletes the token of a missing ServiceAccount.
    Account,
    /// A controller would create its own object in the place of a missing one.
    Prerequisite,
    Other,
    /// A webhook whose server does not run yet rejects other objects.
    Webhook,
}

impl ApplyOrder {
    pub fn of(key: &[u8]) -> Self {
        match (resource_of(key), cluster_resource_of(key)) {
            _ if is_container(key) => Self::Container,
            (b"serviceaccounts", _) => Self::Account,
            (b"configmaps" | b"persistentvolumeclaims" | b"secrets", _)
            | (_, b"persistentvolumes" | b"priorityclasses" | b"storageclasses") => {
                Self::Prerequisite
            }
            (_, b"mutatingwebhookconfigurations" | b"validatingwebhookconfigurations") => {
                Self::Webhook
            }
            _ => Self::Other,
        }
    }
}
