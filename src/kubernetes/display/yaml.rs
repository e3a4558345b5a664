//! Writes an object as YAML that kubectl can read. Pure.

use serde::{Serialize, Serializer};
use serde_json::{Map, Value};
use serde_saphyr::DoubleQuoted;

/// The indentation of a long list deep in a value can be hundreds of times the value's size.
const INDENTATION_BYTES_MAX: usize = 4 << 20;

/// False if the object should be written on one line.
pub fn may_indent(object: &Map<String, Value>) -> bool {
    object.values().map(|value| indentation(value, 0)).sum::<usize>() <= INDENTATION_BYTES_MAX
}

fn indentation(value: &Value, spaces: usize) -> usize {
    let inner = |value| indentation(value, spaces + 2);
    spaces
        + match value {
            Value::Object(fields) => fields.values().map(inner).sum(),
            Value::Array(items) => items.iter().map(inner).sum(),
            Value::String(text) => spaces * text.matches('\n').count(),
            Value::Null | Value::Bool(_) | Value::Number(_) => 0,
        }
}

pub(crate) fn of_object(object: &Map<String, Value>) -> Option<String> {
    if !may_indent(object) {
        // JSON is valid YAML, and so are these escapes of control characters.
        let json = serde_json::to_string(object).ok()?;
        let escape = |character: char| format!("\\u{:04x}", u32::from(character));
        let parts = json.chars().map(|it| if it.is_control() { escape(it) } else { it.into() });
        return Some(parts.collect::<String>() + "\n");
    }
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
