//! Decodes a stored object, in order to show it as kubectl would. Pure.

mod fields;
mod protobuf;
mod served_version;
#[cfg(test)]
mod tests;
pub(crate) mod yaml;

use etcd_syncer_base::text::Escape as _;
use prost::Message as _;
use serde_json::{Map, Value};

use crate::formats::{as_json, as_protobuf, encryption_key_of, may_be_object};
use crate::object::Envelope;
use protobuf::Converter;

/// `kubectl apply` keeps a copy of the whole object in this annotation.
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
const DAMAGED: &str =
    "The value looks like a Kubernetes object, but is damaged or too deeply nested.";
const UNKNOWN_FIELDS: &str = "Fields that this version of etcd-syncer cannot decode are shown by \
                              their numbers, with binary content in base64.";

#[derive(Debug)]
pub struct Decoded {
    /// Without `managedFields`. `None` if the value cannot be read.
    pub(crate) object: Option<Map<String, Value>>,
    /// Why the object is missing or incomplete.
    pub note: Option<String>,
}

impl Decoded {
    /// `None` unless the value looks like a Kubernetes object.
    pub fn of(value: &[u8]) -> Option<Self> {
        if let Some(key) = encryption_key_of(value) {
            let key = key.chars().take(100).collect::<String>().in_quotes();
            let note = format!("The API server has encrypted the value with the key {key}.");
            return Some(Self::unreadable(note));
        }
        if !may_be_object(value) {
            return None;
        }
        let decoded = match as_protobuf(value) {
            Some(envelope) => Self::of_protobuf(envelope),
            None => Self::of_json(value),
        };
        let mut decoded = decoded.unwrap_or_else(|| Self::unreadable(DAMAGED.to_owned()));
        if let Some(metadata) = decoded.metadata() {
            metadata.remove("managedFields");
        }
        Some(decoded)
    }

    fn unreadable(note: String) -> Self {
        Self { object: None, note: Some(note) }
    }

    fn of_json(value: &[u8]) -> Option<Self> {
        let mut object = serde_json::from_slice(&as_json(value)?).ok()?;
        served_version::convert(&mut object);
        Some(Self { object: Some(object), note: None })
    }

    fn of_protobuf(envelope: &[u8]) -> Option<Self> {
        let Envelope { type_meta, body } = Envelope::decode(envelope).ok()?;
        let name = format!("{}.{}", type_meta.api_version, type_meta.kind);
        let mut converter = Converter::default();
        let mut object = match fields::of_message(&name) {
            Some(known) => converter.message(known, &body)?,
            None => converter.message(&fields::of_any_object(), &body)?,
        };
        object.insert("apiVersion".to_owned(), type_meta.api_version.into());
        object.insert("kind".to_owned(), type_meta.kind.into());
        Some(Self {
            object: Some(object),
            note: converter.has_unknown_fields.then(|| UNKNOWN_FIELDS.to_owned()),
        })
    }

    fn metadata(&mut self) -> Option<&mut Map<String, Value>> {
        self.object.as_mut()?.get_mut("metadata")?.as_object_mut()
    }

    /// In a diff, that annotation would repeat every change.
    #[must_use]
    pub fn without_last_applied(mut self) -> Self {
        let annotations = self.metadata().and_then(|metadata| metadata.get_mut("annotations"));
        if let Some(Value::Object(annotations)) = annotations {
            annotations.remove(LAST_APPLIED);
        }
        self
    }

    /// `None` if the value cannot be read. Has no control characters but tabs and newlines.
    pub fn to_yaml(&self) -> Option<String> {
        yaml::of_object(self.object.as_ref()?)
    }
}
