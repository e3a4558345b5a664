//! Prints a subcommand's report to standard output, as text or as JSON.

use std::io::{self, Write as _};

use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use serde::Serialize;

use super::terminal::Screen;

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
    let text = serde_json::to_string_pretty(report).map_err(io::Error::other);
    let printed = text.and_then(|text| writeln!(io::stdout(), "{text}"));
    ignore_broken_pipe(printed)
}

/// The error for output that cannot be written.
pub fn output_error(error: io::Error) -> Fatal {
    fatal![Cause::Failed, "cannot write the output: {error}"]
}
