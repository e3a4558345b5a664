//! Compatibility tests: every metric and status field of earlier etcd-syncer releases is still
//! served.

use std::collections::{BTreeMap, BTreeSet};

use etcd_syncer_harness::released_fixtures;
use prometheus::{Encoder as _, Registry, TextEncoder};
use serde_json::Value;

use super::Page;
use super::metrics::Metrics;

/// Reads the file `name` from each release's fixtures.
fn released_files(name: &str) -> impl Iterator<Item = String> {
    let files = released_fixtures().into_iter().map(move |directory| directory.join(name));
    files.map(|file| std::fs::read_to_string(file).unwrap())
}

/// The status of release 39c31c0, as the current `etcd-syncer status` parses it.
pub(super) fn page() -> Page {
    let all = released_fixtures();
    let last = all.iter().find(|directory| directory.ends_with("39c31c0"));
    let status = std::fs::read_to_string(last.unwrap().join("status.json")).unwrap();
    serde_json::from_str(&status).unwrap()
}

/// The name and the labels of each series.
fn series(scrape: &str) -> BTreeSet<&str> {
    let lines = scrape.lines().filter(|line| line.starts_with("etcd_syncer_"));
    lines.filter_map(|line| Some(line.rsplit_once(' ')?.0)).collect()
}

#[test]
fn every_metric_is_still_served_with_its_labels() {
    let registry = Registry::new();
    etcd_syncer_replica::Metrics::register(&registry).unwrap();
    let metrics = Metrics::register(registry).unwrap();
    let mut text = Vec::new();
    let families = metrics.gather(&page());
    TextEncoder::new().encode(&families, &mut text).unwrap();
    let text = String::from_utf8(text).unwrap();
    let served = series(&text);
    for scrape in released_files("metrics.txt") {
        let gone: Vec<_> = series(&scrape).difference(&served).copied().collect();
        assert!(gone.is_empty(), "gone: {gone:#?}");
    }
    let names: Vec<&str> = text.lines().filter_map(|line| line.strip_prefix("# TYPE ")).collect();
    let unique: BTreeSet<&str> = names.iter().copied().collect();
    assert_eq!(names.len(), unique.len(), "a family stands in one place");
}

/// The type of each field, by its path; `None` for null.
type Fields = BTreeMap<String, Option<&'static str>>;

fn fields(value: &Value, path: &str, found: &mut Fields) {
    let kind = match value {
        Value::Null => None,
        Value::Bool(_) => Some("bool"),
        Value::Number(_) => Some("number"),
        Value::String(_) => Some("text"),
        Value::Array(_) => Some("list"),
        Value::Object(inner) => {
            for (name, value) in inner {
                fields(value, &format!("{path}.{name}"), found);
            }
            Some("object")
        }
    };
    found.insert(path.to_owned(), kind);
}

#[test]
fn every_field_of_the_status_is_still_served_with_its_type() {
    let mut now = Fields::new();
    fields(&serde_json::to_value(page()).unwrap(), "", &mut now);
    for status in released_files("status.json") {
        let mut then = Fields::new();
        fields(&serde_json::from_str(&status).unwrap(), "", &mut then);
        assert!(then.len() > 50, "{then:?}");
        for (path, kind) in then {
            let is = now.get(&path).unwrap_or_else(|| panic!("{path} is gone"));
            let is_same = is.is_none() || kind.is_none() || *is == kind;
            assert!(is_same, "{path} was {kind:?} and is {is:?}");
        }
    }
}
