//! The names and types of the fields of Kubernetes' protobuf messages. Pure.
//!
//! `fields.txt` has a line with each message's name, which is `APIVERSION.KIND` for an object. An
//! indented line follows for each field: its number, its name in JSON, its shape and its type.

use std::collections::HashMap;
use std::sync::LazyLock;

use itertools::Itertools as _;

const TABLE: &str = include_str!("fields.txt");

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shape {
    One,
    /// JSON omits the field if it is 0, false or empty. Protobuf has it anyway.
    OmitEmpty,
    /// In JSON, the fields of this message belong to the enclosing one.
    Inline,
    List,
    Map,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Field {
    pub(super) name: &'static str,
    pub(super) shape: Shape,
    /// The name of a message, or of a type that `protobuf` knows.
    pub(super) type_name: &'static str,
}

/// By their numbers.
pub(super) type Fields = HashMap<u32, Field>;

static MESSAGES: LazyLock<HashMap<&str, Fields>> = LazyLock::new(|| {
    let lines = TABLE.lines().filter(|line| !line.starts_with('#'));
    let lines = lines.collect_vec();
    let messages = lines.chunk_by(|_, next| next.starts_with(' '));
    let fields = |lines: &[&'static str]| lines.iter().copied().filter_map(parse).collect();
    messages.map(|lines| (lines[0], fields(&lines[1..]))).collect()
});

pub(super) fn of_message(name: &str) -> Option<&'static Fields> {
    MESSAGES.get(name)
}

/// The fields of an object whose kind is not in the table.
pub(super) fn of_any_object() -> Fields {
    let metadata =
        Field { name: "metadata", shape: Shape::One, type_name: "meta.k8s.io/v1.ObjectMeta" };
    Fields::from([(1, metadata)])
}

fn parse(line: &'static str) -> Option<(u32, Field)> {
    let [number, name, shape, type_name] = line.split_whitespace().collect_array()?;
    let shape = match shape {
        "one" => Shape::One,
        "omitempty" => Shape::OmitEmpty,
        "inline" => Shape::Inline,
        "list" => Shape::List,
        "map" => Shape::Map,
        _ => return None,
    };
    let field = Field { name, shape, type_name };
    Some((number.parse().ok()?, field))
}

#[cfg(test)]
mod tests {
    use super::{MESSAGES, TABLE};

    #[test]
    fn every_line_of_the_table_is_a_field_of_a_known_type() {
        let fields = || MESSAGES.values().flat_map(|fields| fields.values());
        let lines = TABLE.lines().filter(|line| line.starts_with(' '));
        assert_eq!(fields().count(), lines.count());
        let simple = "string strings bytes bool int time microtime quantity intorstring json";
        for field in fields() {
            let is_simple = simple.split(' ').any(|name| name == field.type_name);
            assert!(is_simple || MESSAGES.contains_key(field.type_name), "{field:?}");
        }
    }
}
