//! Asks a person at the terminal.

use std::io::{self, BufRead, IsTerminal, Write};

use super::report::unwritten;
use crate::exit::{Exit, Fatal};

/// True if the answer is yes; without a terminal it is no.
pub(super) fn is_confirmed(question: &str) -> Result<bool, Fatal> {
    ask(question).map_err(unwritten)
}

/// Ends the command with `refusal` unless the answer is yes.
pub(super) fn confirm(question: &str, refusal: &str) -> Result<(), Fatal> {
    match is_confirmed(question)? {
        true => Ok(()),
        false => Err(Fatal::new(Exit::Failed, refusal)),
    }
}

fn ask(question: &str) -> io::Result<bool> {
    let mut out = io::stderr();
    if !io::stdin().is_terminal() {
        writeln!(out, "standard input is no terminal: give --yes")?;
        return Ok(false);
    }
    write!(out, "{question} Type yes: ")?;
    out.flush()?;
    let mut answer = String::new();
    io::stdin().lock().read_line(&mut answer)?;
    Ok(answer.trim() == "yes")
}
