//! Writes an object as YAML that kubectl can read. Pure.

use serde::{Serialize, Serializer};
use serde_json::{Map, Value};
use serde_saphyr::DoubleQuoted;

pub(crate) fn of_object(object: &Map<String, Value>) -> Option<String> {
    let options = serde_saphyr::ser_options! { folded_wrap_chars: usize::MAX };
    serde_saphyr::to_string_with_options(&Mapping(object), options).ok()
}

struct Mapping<'a>(&'a Map<String, Value>);

struct Node<'a>(&'a Value);

impl Serialize for Mapping<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(key, value)| (key, Node(value))))
    }
}

impl Serialize for Node<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Value::Object(fields) => Mapping(fields).serialize(serializer),
            Value::Array(items) => serializer.collect_seq(items.iter().map(Node)),
            Value::String(text) if starts_with_tab(text) => {
                DoubleQuoted(text).serialize(serializer)
            }
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {
                self.0.serialize(serializer)
            }
        }
    }
}

/// In a block scalar, kubectl's parser takes such a tab for indentation, and rejects it.
fn starts_with_tab(text: &str) -> bool {
    text.trim_start_matches('\n').starts_with('\t')
}
