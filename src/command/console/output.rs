//! Prints a subcommand's report to standard output, as text or as JSON.

use std::io::{self, Write as _};
use std::sync::atomic::{AtomicBool, Ordering};

use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use serde::Serialize;
use serde_json::{Value, json};

use super::terminal::Screen;

static HAS_PRINTED_JSON: AtomicBool = AtomicBool::new(false);

/// Prints a report as JSON, or as text formatted by `write_text`.
pub fn print<R: Serialize>(
    report: &R,
    as_json: bool,
    write_text: impl FnOnce(&R, &mut Vec<u8>) -> io::Result<()>,
) -> Result<(), Fatal> {
    if as_json {
        return print_json(report);
    }
    let mut text = Vec::new();
    write_text(report, &mut text).map_err(output_error)?;
    print_wrapped(String::from_utf8_lossy(&text).trim_end())
}

/// Prints prose, wrapped to the terminal's width.
pub fn print_wrapped(text: &str) -> Result<(), Fatal> {
    let text = Screen::of_stdout().wrap_prose(text);
    ignore_broken_pipe(writeln!(io::stdout(), "{text}"))
}

/// Ignores a broken pipe: a reader that exits early, such as `head`, must not change the exit code.
pub fn ignore_broken_pipe(written: io::Result<()>) -> Result<(), Fatal> {
    match written {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        written => written.map_err(output_error),
    }
}

/// Prints a report as JSON.
pub fn print_json(report: &impl Serialize) -> Result<(), Fatal> {
    HAS_PRINTED_JSON.store(true, Ordering::Relaxed);
    let text = serde_json::to_string_pretty(report).map_err(io::Error::other);
    let printed = text.and_then(|text| writeln!(io::stdout(), "{text}"));
    ignore_broken_pipe(printed)
}

/// Prints an error as one line of JSON, which also fits after other such lines. A command that has
/// failed after its report prints nothing more, because its reader expects one document.
pub fn print_json_error(error: &Fatal) -> Result<(), Fatal> {
    if HAS_PRINTED_JSON.load(Ordering::Relaxed) {
        return Ok(());
    }
    ignore_broken_pipe(writeln!(io::stdout(), "{}", json!({ "error": error_json(error) })))
}

pub fn error_json(error: &Fatal) -> Value {
    json!({
        "id": error.message.id(),
        "message": error.message.cause(),
        "hints": Vec::from_iter(error.message.hints()),
        "exit_code": error.cause.exit_code(),
    })
}

/// The error for output that cannot be written.
pub fn output_error(error: io::Error) -> Fatal {
    fatal![Cause::Failed, "cannot write the output: {error}"]
}
