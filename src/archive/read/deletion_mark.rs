//! Recognises a Kubernetes object whose deletion has been requested. Pure.
//!
//! An object with a finalizer or a grace period first gets `metadata.deletionTimestamp`, and its
//! key is deleted later. Helm marks the record of a release with a label. An object that is
//! restored with its mark is deleted again, and a namespace takes its content with it.
//!
//! # Source
//! The messages `runtime.Unknown` and `meta.v1.ObjectMeta` of `k8s.io/apimachinery`.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message as _;
use serde::Deserialize;

const PROTOBUF: &[u8] = b"k8s\0";
const ENCRYPTED: &[u8] = b"k8s:enc:";
const DEFINITIONS: &[u8] = b"/apiextensions.k8s.io/customresourcedefinitions/";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeletionMark {
    Absent,
    Present,
    /// The object is encrypted, so any update may have marked it.
    Hidden,
}

#[derive(prost::Message)]
struct Envelope {
    #[prost(message, tag = "2")]
    object: Option<ProtobufObject>,
}

#[derive(prost::Message)]
struct ProtobufObject {
    #[prost(message, tag = "1")]
    metadata: Option<ProtobufMetadata>,
}

#[derive(prost::Message)]
struct ProtobufMetadata {
    #[prost(bytes = "bytes", optional, tag = "9")]
    deletion_timestamp: Option<Bytes>,
    #[prost(btree_map = "string, string", tag = "11")]
    labels: BTreeMap<String, String>,
}

#[derive(Deserialize)]
struct JsonObject {
    metadata: JsonMetadata,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct JsonMetadata {
    deletion_timestamp: Option<String>,
    labels: Option<BTreeMap<String, String>>,
}

impl DeletionMark {
    /// A value that is no Kubernetes object has no mark.
    #[must_use]
    pub fn of(value: &[u8]) -> Self {
        if value.starts_with(ENCRYPTED) {
            Self::Hidden
        } else if is_marked(value) == Some(true) {
            Self::Present
        } else {
            Self::Absent
        }
    }
}

/// The key of the namespace that contains the object, if `key` is of that form.
pub(super) fn namespace_of(key: &[u8]) -> Option<Vec<u8>> {
    let mut parts = key.strip_prefix(b"/")?.split(|byte| *byte == b'/');
    let root = parts.next()?;
    let namespace = parts.nth_back(1)?;
    let _resource = parts.next()?;
    Some([b"/", root, b"/namespaces/", namespace].concat())
}

/// The key of the CustomResourceDefinition, if `key` is of the form of a custom resource.
fn definition_of(key: &[u8]) -> Option<Vec<u8>> {
    let mut parts = key.strip_prefix(b"/")?.split(|byte| *byte == b'/');
    let root = parts.next()?;
    let group = parts.next()?;
    let resource = parts.next()?;
    Some([b"/", root, DEFINITIONS, resource, b".", group].concat())
}

/// The keys whose deletion would make Kubernetes delete this object too. They need not exist.
pub fn containers_of(key: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    namespace_of(key).into_iter().chain(definition_of(key))
}

fn is_marked(value: &[u8]) -> Option<bool> {
    if let Some(envelope) = value.strip_prefix(PROTOBUF) {
        let metadata = Envelope::decode(envelope).ok()?.object?.metadata?;
        return Some(metadata.deletion_timestamp.is_some() || is_uninstalled(&metadata.labels));
    }
    // Searching is much faster than parsing.
    let text = str::from_utf8(value.strip_prefix(b"{")?).ok()?;
    if !text.contains("deletionTimestamp") && !text.contains("uninstall") {
        return None;
    }
    let metadata = serde_json::from_slice::<JsonObject>(value).ok()?.metadata;
    Some(metadata.deletion_timestamp.is_some() || is_uninstalled(&metadata.labels?))
}

fn is_uninstalled(labels: &BTreeMap<String, String>) -> bool {
    let label = |name: &str| labels.get(name).map(String::as_str);
    label("owner") == Some("helm")
        && matches!(label("status"), Some("uninstalling" | "uninstalled"))
}

#[cfg(test)]
mod tests {
    use super::DeletionMark::{self, Absent, Hidden, Present};

    #[test]
    fn only_the_objects_own_metadata_counts() {
        let cases: [(&[u8], DeletionMark); 9] = [
            (b"k8s\0\x12\x09\x0a\x07\x0a\x01a\x4a\x02\x08\x01", Present),
            (b"k8s\0\x12\x09\x0a\x07\x0a\x01a\x42\x02\x08\x01", Absent),
            (b"k8s\0\x12\x09\x0a", Absent),
            (
                br#"{"actions":[],"metadata":{"deletionTimestamp":"2026"}}"#,
                Present,
            ),
            (
                br#"{"kind":"Pod","metadata":{"deletionTimestamp":null}}"#,
                Absent,
            ),
            (
                br#"{"kind":"A","metadata":{},"spec":{"deletionTimestamp":"1"}}"#,
                Absent,
            ),
            (
                br#"{"kind":"","metadata":{"labels":{"owner":"helm","status":"uninstalling"}}}"#,
                Present,
            ),
            (b"k8s:enc:aescbc:v1:key:", Hidden),
            (b"deletionTimestamp", Absent),
        ];
        for (value, mark) in cases {
            assert_eq!(DeletionMark::of(value), mark, "{}", value.escape_ascii());
        }
    }
}
