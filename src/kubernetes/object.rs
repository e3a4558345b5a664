//! Reads the fields of an object on which decisions depend, such as its owners. Pure.
//!
//! # Source
//! `runtime.Unknown`, `meta.v1.ObjectMeta` and `meta.v1.OwnerReference` of `k8s.io/apimachinery`,
//! and `batch.v1.Job` and `core.v1.PersistentVolume` of `k8s.io/api`.

use std::collections::{BTreeMap, HashSet};

use bytes::Bytes;
use prost::Message as _;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::formats::{as_json, as_protobuf};
use crate::key_layout::{ancestor, is_volume};

/// Helm annotates each object of a release with the release's namespace.
const RELEASE_NAMESPACE: &str = "meta.helm.sh/release-namespace";

#[derive(prost::Message)]
pub(crate) struct Envelope {
    #[prost(message, required, tag = "1")]
    pub(crate) type_meta: TypeMeta,
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) body: Bytes,
}

#[derive(prost::Message, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TypeMeta {
    #[prost(string, tag = "1")]
    pub(crate) api_version: String,
    #[prost(string, tag = "2")]
    pub(crate) kind: String,
}

#[derive(prost::Message, Deserialize)]
struct Body {
    #[prost(message, required, tag = "1")]
    metadata: Metadata,
}

#[derive(prost::Message, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Metadata {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "3")]
    namespace: String,
    #[prost(string, tag = "5")]
    uid: String,
    #[prost(btree_map = "string, string", tag = "11")]
    labels: BTreeMap<String, String>,
    #[prost(btree_map = "string, string", tag = "12")]
    annotations: BTreeMap<String, String>,
    #[prost(message, repeated, tag = "13")]
    owner_references: Vec<OwnerReference>,
}

#[derive(prost::Message, Deserialize)]
#[serde(rename_all = "camelCase")]
struct OwnerReference {
    #[prost(string, tag = "1")]
    kind: String,
    #[prost(string, tag = "3")]
    name: String,
    #[prost(string, tag = "4")]
    uid: String,
    #[prost(string, tag = "5")]
    api_version: String,
    #[prost(bool, tag = "6")]
    #[serde(default)]
    controller: bool,
}

#[derive(prost::Message, Deserialize)]
struct Job {
    #[prost(message, required, tag = "3")]
    status: JobStatus,
}

#[derive(prost::Message, Deserialize)]
#[serde(default)]
struct JobStatus {
    #[prost(message, repeated, tag = "1")]
    conditions: Vec<JobCondition>,
}

#[derive(prost::Message, Deserialize)]
struct JobCondition {
    #[prost(string, tag = "1")]
    r#type: String,
    #[prost(string, tag = "2")]
    status: String,
}

#[derive(prost::Message, Deserialize)]
struct Volume {
    #[prost(message, required, tag = "2")]
    spec: VolumeSpec,
}

#[derive(prost::Message, Deserialize)]
#[serde(rename_all = "camelCase")]
struct VolumeSpec {
    #[prost(message, optional, tag = "4")]
    claim_ref: Option<ClaimReference>,
}

#[derive(PartialEq, prost::Message, Deserialize)]
#[serde(default)]
pub(crate) struct ClaimReference {
    #[prost(string, tag = "2")]
    pub(crate) namespace: String,
    #[prost(string, tag = "3")]
    name: String,
}

/// Reads some fields of an unencrypted object in protobuf, JSON or CBOR.
fn read<T: prost::Message + Default + DeserializeOwned>(value: &[u8]) -> Option<T> {
    match as_protobuf(value) {
        Some(envelope) => T::decode(Envelope::decode(envelope).ok()?.body).ok(),
        None => serde_json::from_slice(&as_json(value)?).ok(),
    }
}

pub(crate) fn is_finished_job(value: &[u8]) -> bool {
    let is_final = |condition: &JobCondition| {
        matches!(&*condition.r#type, "Complete" | "Failed") && condition.status == "True"
    };
    read::<Job>(value).is_some_and(|job| job.status.conditions.iter().any(is_final))
}

/// The claim to which a PersistentVolume is bound, or was bound last.
pub(crate) fn claim_of(volume: &[u8]) -> Option<ClaimReference> {
    read::<Volume>(volume)?.spec.claim_ref
}

/// The key of the claim to which the PersistentVolume at `key` is bound.
pub fn claim_key_of(key: &[u8], value: &[u8]) -> Option<Vec<u8>> {
    let prefix = ancestor(key, 2).filter(|_| is_volume(key))?;
    let ClaimReference { namespace, name } = claim_of(value)?;
    Some([prefix, format!("persistentvolumeclaims/{namespace}/{name}").as_bytes()].concat())
}

/// True for a PersistentVolume that now belongs to a claim of another name or namespace.
pub fn has_other_claim(key: &[u8], past: &[u8], live: &[u8]) -> bool {
    is_volume(key) && claim_of(live).is_some_and(|claim| Some(claim) != claim_of(past))
}

pub struct Object {
    pub key: Bytes,
    type_meta: TypeMeta,
    metadata: Metadata,
}

impl Object {
    /// `None` unless the value is an unencrypted object in protobuf, JSON or CBOR.
    pub fn parse(key: &[u8], value: &[u8]) -> Option<Self> {
        let type_meta = match as_protobuf(value) {
            Some(envelope) => Envelope::decode(envelope).ok()?.type_meta,
            None => read(value)?,
        };
        Some(Self {
            key: Bytes::copy_from_slice(key),
            type_meta,
            metadata: read::<Body>(value)?.metadata,
        })
    }

    pub(crate) fn group(&self) -> &str {
        group(&self.type_meta.api_version)
    }

    pub(crate) fn namespace(&self) -> &str {
        &self.metadata.namespace
    }

    pub(crate) fn has_label_or_annotation(&self, name: &str) -> bool {
        self.metadata.labels.contains_key(name) || self.metadata.annotations.contains_key(name)
    }

    /// The kind of the owner that manages this object.
    pub(crate) fn controller_kind(&self) -> Option<&str> {
        let mut owners = self.metadata.owner_references.iter();
        Some(&owners.find(|owner| owner.controller)?.kind)
    }

    /// The version in which the object is stored, without its group.
    pub fn version(&self) -> &str {
        let api_version = &self.type_meta.api_version;
        api_version.split_once('/').map_or(api_version, |(_, version)| version)
    }

    pub fn uid(&self) -> &str {
        &self.metadata.uid
    }

    pub fn owner_uids(&self) -> impl Iterator<Item = &str> {
        self.metadata.owner_references.iter().map(|owner| &*owner.uid)
    }

    /// The namespace of the Helm release to which the object belongs.
    pub fn release_namespace(&self) -> Option<&str> {
        self.metadata.annotations.get(RELEASE_NAMESPACE).map(String::as_str)
    }

    pub fn owner_names(&self) -> impl Iterator<Item = &[u8]> {
        let owners = self.metadata.owner_references.iter();
        owners.map(|owner| owner.name.as_bytes())
    }

    /// True if this object has the place of one of the dependent's owners, but another UID.
    pub fn replaces_owner_of(&self, dependent: &Self) -> bool {
        let namespace = &self.metadata.namespace;
        (namespace.is_empty() || *namespace == dependent.metadata.namespace)
            && dependent.metadata.owner_references.iter().any(|owner| {
                owner.name == self.metadata.name
                    && owner.kind == self.type_meta.kind
                    && group(&owner.api_version) == group(&self.type_meta.api_version)
                    && owner.uid != self.metadata.uid
            })
    }
}

/// The versions that a CustomResourceDefinition lists. `None` if the value cannot be read.
pub fn defined_versions(definition: &[u8]) -> Option<Vec<String>> {
    let definition: serde_json::Value = serde_json::from_slice(&as_json(definition)?).ok()?;
    let versions = definition["spec"]["versions"].as_array()?.iter();
    versions.map(|version| Some(version["name"].as_str()?.to_owned())).collect()
}

fn group(api_version: &str) -> &str {
    api_version.split_once('/').map_or("", |(group, _)| group)
}

/// The dependents that have none of their owners among `existing`. One owner keeps an object alive.
pub fn without_owner<'a>(
    dependents: impl IntoIterator<Item = &'a Object>,
    existing: &[Object],
) -> Vec<&'a Object> {
    let uids: HashSet<_> = existing.iter().map(|object| &object.metadata.uid).collect();
    dependents
        .into_iter()
        .filter(|dependent| {
            let owners = &dependent.metadata.owner_references;
            !owners.is_empty() && !owners.iter().any(|owner| uids.contains(&owner.uid))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{Object, without_owner};

    #[test]
    fn an_owner_is_replaced_only_by_its_own_kind_in_its_own_namespace() {
        // In the namespace "n", and owned by the Db "db" of "x/v1" with the UID "1".
        let value =
            b"k8s\0\x12\x18\x0a\x16\x1a\x01n\x6a\x11\x0a\x02Db\x1a\x02db\x22\x011\x2a\x04x/v1";
        let dependent = Object::parse(b"secret", value).unwrap();
        for (version, kind, namespace, uid, replaces) in [
            ("x/v1", "Db", "n", "1", false),
            ("x/v2", "Db", "n", "2", true),
            ("x/v1", "Db", "", "2", true),
            ("x/v1", "Db", "other", "2", false),
            ("x/v1", "Other", "n", "2", false),
            ("v1", "Db", "n", "2", false),
        ] {
            let metadata = json!({"name": "db", "namespace": namespace, "uid": uid});
            let value = json!({"apiVersion": version, "kind": kind, "metadata": metadata});
            let live = Object::parse(b"db", value.to_string().as_bytes()).unwrap();
            assert_eq!(live.replaces_owner_of(&dependent), replaces, "{value}");
            assert_eq!(without_owner([&dependent], &[live]).is_empty(), uid == "1");
        }
    }
}
