//! Compares whole messages with the snapshots in `tests/wording`, so that a rewording shows as a
//! change to those files and breaks no other assertion.

use crate::repository;

/// A pattern for a part that differs between runs, and its placeholder.
type Filter = (&'static str, &'static str);

const TIMES_AND_PLACES: [Filter; 4] = [
    (r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(\.\d+)?Z?", "TIME"),
    (r"(\.tmp|etcd-syncer-[a-z]+-)[0-9A-Za-z]{6}\b", "DIR"),
    (r"(/[\w.-]+)*/DIR\b", "DIR"),
    (r"(127\.0\.0\.\d+|localhost):\d+", "ADDRESS"),
];

const NUMBERS: [Filter; 4] = [
    // etcd prints an ID without leading zeros.
    (r"\b[0-9a-f]{10,16}\b", "ID"),
    (r"\b\d+([.,]\d+)*", "N"),
    (r"\bN (revision|key|lease)\b", "N ${1}s"),
    (r"\bN entry\b", "N entries"),
];

/// Panics with a diff unless `text` matches `tests/wording/<name>.snap`, apart from its times,
/// temporary paths, addresses and numbers. `INSTA_UPDATE=always` rewrites the file instead.
pub fn assert_wording(name: &str, text: &str) {
    assert_snapshot(name, text, &[TIMES_AND_PLACES, NUMBERS].concat());
}

/// Like [`assert_wording`], for a text whose numbers are the same in every run.
pub fn assert_wording_and_numbers(name: &str, text: &str) {
    assert_snapshot(name, text, &TIMES_AND_PLACES);
}

fn assert_snapshot(name: &str, text: &str, filters: &[Filter]) {
    let mut settings = insta::Settings::new();
    settings.set_snapshot_path(repository().join("tests/wording"));
    settings.set_prepend_module_to_snapshot(false);
    settings.set_omit_expression(true);
    settings.set_filters(filters.iter().copied());
    settings.bind(|| insta::assert_snapshot!(name.to_owned(), text));
}
