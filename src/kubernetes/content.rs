//! Reads any field of a stored object by its path in JSON, whatever the encoding is. Pure.

use serde_json::Value;

use crate::display::Decoded;

/// An object as an API server would serve it, without `managedFields`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Content(Value);

impl Content {
    /// `None` unless the value is an unencrypted, intact object.
    pub(crate) fn of(value: &[u8]) -> Option<Self> {
        Some(Self(Decoded::of(value)?.into_object()?.into()))
    }

    /// The field at a path such as `/spec/replicas`, or null.
    pub(crate) fn at(&self, path: &str) -> &Value {
        self.0.pointer(path).unwrap_or(&Value::Null)
    }

    pub(crate) fn has(&self, path: &str) -> bool {
        !self.at(path).is_null()
    }

    /// Empty if the field is absent.
    pub(crate) fn text(&self, path: &str) -> &str {
        self.at(path).as_str().unwrap_or_default()
    }

    /// 0 if the field is absent.
    pub(crate) fn number(&self, path: &str) -> i64 {
        self.at(path).as_i64().unwrap_or_default()
    }

    /// Empty if the field is absent.
    pub(crate) fn list(&self, path: &str) -> &[Value] {
        self.at(path).as_array().map_or(&[], Vec::as_slice)
    }

    /// The kind, preceded by its API group unless that is the core group: `apps/Deployment`, `Pod`.
    pub(crate) fn kind(&self) -> String {
        let kind = self.text("/kind");
        match self.text("/apiVersion").split_once('/') {
            Some((group, _)) => format!("{group}/{kind}"),
            None => kind.to_owned(),
        }
    }

    pub(crate) fn differs_from(&self, other: &Self, path: &str) -> bool {
        self.at(path) != other.at(path)
    }

    /// The object without the generation, which counts its changes.
    pub(crate) fn without_generation(mut self) -> Self {
        if let Some(Value::Object(metadata)) = self.0.get_mut("metadata") {
            metadata.remove("generation");
        }
        self
    }
}
