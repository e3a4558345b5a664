//! Turns values, and the difference between two of them, into text that is safe for a terminal.

use std::time::Duration;

use etcd_syncer_base::text::{Escape as _, printable};
use etcd_syncer_kubernetes::{Decoded, may_indent};
use itertools::Itertools as _;
use similar::TextDiff;

const DIFF_LINES_SHOWN: usize = 40;
const LINE_CHARACTERS_MAX: usize = 120;
const DIFF_WITHIN: Duration = Duration::from_millis(200);

/// A Kubernetes object as YAML, and any other value as it is.
pub(super) fn whole(value: &[u8]) -> String {
    match Decoded::of(value) {
        Some(decoded) => of_object(&decoded, value),
        None => as_text(value),
    }
}

/// A note is a comment, so that the result is still valid YAML.
fn of_object(decoded: &Decoded, value: &[u8]) -> String {
    let note = decoded.note.as_ref().map(|note| format!("# {note}\n"));
    // Any client's text can look like a damaged object in JSON.
    let text = || value.starts_with(b"{").then(|| as_text(value));
    note.into_iter().chain(decoded.to_yaml().or_else(text)).collect()
}

/// Escapes control characters other than newlines and tabs, and bytes that are no UTF-8.
fn as_text(value: &[u8]) -> String {
    let is_plain = |byte: &u8| matches!(byte, b' '..=b'~' | b'\n');
    match str::from_utf8(value) {
        Ok(text) if value.iter().all(is_plain) => text.to_owned(),
        Ok(text) => text.split('\n').map(printable).join("\n"),
        Err(_) => {
            let lines = value.split_inclusive(|byte| *byte == b'\n');
            lines.map(|line| line.escaped() + "\n").collect()
        }
    }
}

/// Puts each field of an object on its own line.
fn for_diff(value: &[u8]) -> String {
    if let Some(decoded) = Decoded::of(value) {
        return of_object(&decoded.without_last_applied(), value);
    }
    match serde_json::from_slice::<serde_json::Value>(value) {
        Ok(json) if json.as_object().is_some_and(may_indent) => format!("{json:#}"),
        Ok(_) | Err(_) => as_text(value),
    }
}

/// The changed lines with their neighbours. `-` marks the lines of `from`, and `+` those of `to`.
pub(super) fn diff(from: &[u8], to: &[u8]) -> Vec<String> {
    let mut texts = [from, to].map(for_diff);
    if texts[0] == texts[1] && from != to {
        match Decoded::of(to).map(|decoded| decoded.note) {
            Some(Some(note)) => return vec![format!("[{note} The change cannot be shown.]")],
            Some(None) => return vec!["[only the records of field managers differ]".to_owned()],
            None => texts = [from, to].map(as_text),
        }
    }
    let [from, to] = texts.map(|text| in_short_lines(&text));
    let diff = TextDiff::configure().timeout(DIFF_WITHIN).diff_lines(&from, &to);
    let mut lines = Vec::new();
    for operation in diff.grouped_ops(2).iter().flatten() {
        for change in diff.iter_changes(operation) {
            lines.push(format!("{} {}", change.tag(), change.value().trim_end_matches('\n')));
        }
    }
    if lines.len() > DIFF_LINES_SHOWN {
        lines.truncate(DIFF_LINES_SHOWN);
        lines.push("[cut; `etcd-syncer show KEY` prints a whole value]".to_owned());
    }
    lines
}

fn in_short_lines(text: &str) -> String {
    let mut short = String::new();
    for line in text.split_terminator('\n').map(printable) {
        for (place, character) in line.chars().enumerate() {
            if place > 0 && place.is_multiple_of(LINE_CHARACTERS_MAX) {
                short.push_str("\\\n");
            }
            short.push(character);
        }
        short.push('\n');
    }
    short
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{diff, for_diff, whole};

    #[test]
    fn a_diff_shows_a_late_difference_and_one_that_parsing_would_hide() {
        let long = |end| format!("{}{end}", "x".repeat(9600));
        assert!(diff(long("a").as_bytes(), long("b").as_bytes()).contains(&"+ b".to_owned()));
        assert_eq!(diff(b"{ }", b"{}"), ["- { }", "+ {}"]);
    }

    #[test]
    fn a_deeply_nested_value_is_not_multiplied_by_its_indentation() {
        let spec = (0..120).fold(json!(vec![0; 50_000]), |inner, _| json!({"a": inner}));
        for object in [json!({"apiVersion": "v1", "spec": spec}), json!({"spec": spec})] {
            let stored = object.to_string();
            let text = for_diff(stored.as_bytes());
            assert!(text.len() < 2 * stored.len());
            assert_eq!(serde_json::from_str::<serde_json::Value>(&text).unwrap(), object);
        }
    }

    #[test]
    fn the_diff_of_an_object_has_each_change_once() {
        let object = |image: &str, manager: &str| {
            let metadata = json!({
                "annotations": {"kubectl.kubernetes.io/last-applied-configuration": image},
                "managedFields": [{"manager": manager}],
            });
            let object =
                json!({"apiVersion": "v1", "metadata": metadata, "spec": {"image": image}});
            object.to_string().into_bytes()
        };
        let mut lines = diff(&object("good", "helm"), &object("bad", "kubectl"));
        lines.retain(|line| !line.starts_with(' '));
        assert_eq!(lines, ["-   image: good", "+   image: bad"]);
        let lines = diff(&object("good", "helm"), &object("good", "kubectl"));
        assert!(lines[0].contains("field managers"), "{lines:?}");
        let lines = diff(b"k8s:enc:aescbc:v1:key:a", b"k8s:enc:aescbc:v1:key:b");
        assert!(lines[0].contains("cannot be shown"), "{lines:?}");
    }

    #[test]
    fn a_value_that_is_no_object_keeps_its_text_but_no_control_character() {
        assert_eq!(whole(b"a\x1b[2J\r\nb\n"), "a\\u{1b}[2J\\r\nb\n");
        assert_eq!(whole(b"\xff\x07"), "\\xff\\x07\n");
        assert!(whole(br#"{{ "apiVersion" }}"#).ends_with(r#"{{ "apiVersion" }}"#));
    }
}
