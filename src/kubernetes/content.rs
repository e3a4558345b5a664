//! Reads any field of a stored object by its path in JSON, whatever the encoding is. Pure.

use serde_json::Value;

use crate::display::Decoded;

/// An object as an API server would serve it, without `managedFields`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Content(Value);

impl Content {
    /// `None` unless the value is an unencrypted, intact object.
    pub(crate) fn of(value: &[u8]) -> Option<Self> {
        Self::of_decoded(Decoded::of(value)?)
    }

    pub(crate) fn of_decoded(decoded: Decoded) -> Option<Self> {
        Some(Self(decoded.object?.into()))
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

    pub(crate) fn has_condition(&self, name: &str) -> bool {
        let mut conditions = self.list("/status/conditions").iter();
        conditions.any(|condition| condition["type"] == name && condition["status"] == "True")
    }

    /// The kind, preceded by its API group unless that is the core group: `apps/Deployment`, `Pod`.
    pub(crate) fn kind(&self) -> String {
        let kind = self.text("/kind");
        match self.text("/apiVersion").split_once('/') {
            Some((group, _)) => format!("{group}/{kind}"),
            None => kind.to_owned(),
        }
    }

    /// Null removes the field. An object that becomes empty is removed too, and a missing one is
    /// created.
    pub(crate) fn set(&mut self, path: &str, value: Value) {
        let Some((parent, name)) = path.rsplit_once('/') else {
            return;
        };
        let name = name.replace("~1", "/");
        match self.0.pointer_mut(parent).and_then(Value::as_object_mut) {
            Some(fields) if value.is_null() => {
                if fields.remove(&name).is_some() && fields.is_empty() {
                    self.set(parent, Value::Null);
                }
            }
            Some(fields) => drop(fields.insert(name, value)),
            None if value.is_null() => {}
            None => self.set(parent, Value::from_iter([(name, value)])),
        }
    }
}

/// True for an update that only reports the state of an object, as controllers and kubelets do.
pub fn differs_only_in_status(before: &[u8], after: &[u8]) -> bool {
    let [before, after] = [before, after].map(|value| {
        let mut object = Content::of(value)?;
        object.set("/status", Value::Null);
        Some(object)
    });
    before.is_some() && before == after
}
