//! Reads the stable identifiers of errors and steps, on which tests assert instead of on wording.

use std::process::Output;

use anyhow::{Result, ensure};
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

/// Checks that a command failed with this exit code and error identifier.
pub fn assert_fails(output: &Output, code: i32, id: &str) -> Result<()> {
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure_failure((output.status.code(), &stderr), code, id)
}

pub(super) fn ensure_failure(
    (actual, text): (Option<i32>, &str),
    code: i32,
    id: &str,
) -> Result<()> {
    ensure!(
        (actual, error_id(text)) == (Some(code), Some(id)),
        "expected exit code {code} and error {id}, got {actual:?}:\n{text}"
    );
    Ok(())
}

/// The identifiers of the steps in the JSON report of `promote`, `switch` or `drill`.
pub fn step_ids(report: &Value) -> Vec<&str> {
    let steps = report["steps"].as_array().into_iter().flatten();
    steps.filter_map(|step| step["id"].as_str()).collect()
}
