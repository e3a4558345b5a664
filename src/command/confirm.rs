//! Prompts the operator for confirmation on the terminal, for the subcommands that change a
//! cluster.

use std::io::{self, BufRead, IsTerminal, Write};

use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_base::text::{ToMessage, message};

use super::output::output_error;

/// True if the operator types `yes`. Always false if standard input is not a terminal.
pub fn is_confirmed(question: &str) -> Result<bool, Fatal> {
    prompt(question).map_err(output_error)
}

/// Fails with the message `refusal` unless the operator types `yes`.
pub fn confirm(question: &str, refusal: impl ToMessage) -> Result<(), Fatal> {
    if is_confirmed(question)? { Ok(()) } else { Err(Fatal::new(Cause::Failed, refusal)) }
}

fn prompt(question: &str) -> io::Result<bool> {
    let mut out = io::stderr();
    if !io::stdin().is_terminal() {
        let refusal = message![
            "cannot prompt for confirmation: standard input is not a terminal",
            hint = "pass --yes"
        ];
        writeln!(out, "{}", refusal.with_hint_lines())?;
        return Ok(false);
    }
    write!(out, "{question} Type yes: ")?;
    out.flush()?;
    let mut answer = String::new();
    io::stdin().lock().read_line(&mut answer)?;
    Ok(answer.trim() == "yes")
}
