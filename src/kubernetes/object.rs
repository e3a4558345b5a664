//! Reads the metadata of an object, which is much faster than decoding its content. Pure.
//!
//! # Source
//! `runtime.Unknown`, `meta.v1.ObjectMeta` and `meta.v1.OwnerReference` of `k8s.io/apimachinery`.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message as _;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};

use crate::formats::{as_json, as_protobuf};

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
    #[prost(bytes = "vec", optional, tag = "9")]
    #[serde(deserialize_with = "text_as_bytes")]
    deletion_timestamp: Option<Vec<u8>>,
    #[prost(btree_map = "string, string", tag = "11")]
    labels: BTreeMap<String, String>,
    #[prost(btree_map = "string, string", tag = "12")]
    annotations: BTreeMap<String, String>,
    #[prost(message, repeated, tag = "13")]
    owner_references: Vec<OwnerReference>,
}

#[derive(prost::Message, Deserialize)]
struct OwnerReference {
    #[prost(string, tag = "1")]
    kind: String,
    #[prost(string, tag = "3")]
    name: String,
    #[prost(string, tag = "4")]
    uid: String,
    #[prost(bool, tag = "6")]
    #[serde(default)]
    controller: bool,
}

fn text_as_bytes<'a, D: Deserializer<'a>>(json: D) -> Result<Option<Vec<u8>>, D::Error> {
    Ok(Option::deserialize(json)?.map(String::into_bytes))
}

/// Reads some fields of an unencrypted object in protobuf, JSON or CBOR.
fn read<T: prost::Message + Default + DeserializeOwned>(value: &[u8]) -> Option<T> {
    match as_protobuf(value) {
        Some(envelope) => T::decode(Envelope::decode(envelope).ok()?.body).ok(),
        None => serde_json::from_slice(&as_json(value)?).ok(),
    }
}

/// True if Kubernetes or Helm has begun to delete the object.
pub(crate) fn is_marked(value: &[u8]) -> bool {
    read::<Body>(value).is_some_and(|Body { metadata }| {
        let label = |name: &str| metadata.labels.get(name).map(String::as_str);
        metadata.deletion_timestamp.is_some()
            || label("owner") == Some("helm")
                && matches!(label("status"), Some("uninstalling" | "uninstalled"))
    })
}

pub struct Object {
    type_meta: TypeMeta,
    metadata: Metadata,
}

impl Object {
    /// `None` unless the value is an unencrypted object in protobuf, JSON or CBOR.
    pub fn parse(value: &[u8]) -> Option<Self> {
        let type_meta = match as_protobuf(value) {
            Some(envelope) => Envelope::decode(envelope).ok()?.type_meta,
            None => read(value)?,
        };
        Some(Self { type_meta, metadata: read::<Body>(value)?.metadata })
    }

    pub(crate) fn group(&self) -> &str {
        self.type_meta.api_version.split_once('/').map_or("", |(group, _)| group)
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

    /// A pod's ephemeral claim has a name that begins with the pod's. A StatefulSet also makes a
    /// pod the owner of a claim, in order to delete both.
    pub(crate) fn is_named_after_owner(&self) -> bool {
        let name = self.metadata.name.as_bytes();
        self.owner_names().any(|owner| name.starts_with(&[owner, b"-"].concat()))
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
    pub(crate) fn release_namespace(&self) -> Option<&str> {
        self.metadata.annotations.get(RELEASE_NAMESPACE).map(String::as_str)
    }

    pub fn owner_names(&self) -> impl Iterator<Item = &[u8]> {
        let owners = self.metadata.owner_references.iter();
        owners.map(|owner| owner.name.as_bytes())
    }
}
