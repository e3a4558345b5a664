//! Reads the stable identifiers of errors and steps, on which tests assert instead of on wording.

use serde_json::Value;

/// Starts the line with the cause of an error.
pub(super) const ERROR_PREFIX: &str = "etcd-syncer: ";

/// The identifier in a line that ends with ` [identifier]`.
pub(super) fn trailing_id(line: &str) -> Option<&str> {
    let (_, id) = line.trim_end().strip_suffix(']')?.rsplit_once(" [")?;
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    id.chars().all(is_allowed).then_some(id)
}

/// The identifier of the last error in a command's stderr or an instance's log.
pub fn error_id(text: &str) -> Option<&str> {
    let error = &text[text.rfind(ERROR_PREFIX)?..];
    error.lines().find_map(trailing_id)
}

/// The identifiers of the steps in the JSON report of `promote`, `switch` or `drill`.
pub fn step_ids(report: &Value) -> Vec<&str> {
    let steps = report["steps"].as_array().into_iter().flatten();
    steps.filter_map(|step| step["id"].as_str()).collect()
}
