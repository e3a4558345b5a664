//! Compares whole messages with the snapshots in `tests/wording`, so that a rewording shows as a
//! change to those files and breaks no other assertion.

/// Patterns for what differs between runs, with their placeholders, in the order of application.
const VARIABLE_PARTS: [(&str, &str); 6] = [
    (r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(\.\d+)?Z?", "TIME"),
    (r"(\.tmp|etcd-syncer-[a-z]+-)[0-9A-Za-z]{6}\b", "DIR"),
    (r"(/[\w.-]+)*/DIR\b", "DIR"),
    (r"(127\.0\.0\.\d+|localhost):\d+", "ADDRESS"),
    // etcd prints an ID without leading zeros.
    (r"\b[0-9a-f]{10,16}\b", "ID"),
    (r"\b\d+([.,]\d+)*", "N"),
];

/// Panics with a diff unless `text` matches `tests/wording/<name>.snap`. `INSTA_UPDATE=always`
/// rewrites the file instead.
pub fn assert_wording(name: &str, text: &str) {
    let mut settings = insta::Settings::new();
    settings.set_snapshot_path(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/wording"));
    settings.set_prepend_module_to_snapshot(false);
    settings.set_omit_expression(true);
    for (pattern, placeholder) in VARIABLE_PARTS {
        settings.add_filter(pattern, placeholder);
    }
    settings.bind(|| insta::assert_snapshot!(name.to_owned(), text));
}
