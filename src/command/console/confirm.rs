//! Prompts the operator on the terminal: for confirmation before a subcommand changes a cluster,
//! and for a password.

use std::io::{self, BufRead, IsTerminal, Write};

use etcd_syncer_base::etcd::secret::Secret;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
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

/// Prompts for a password as etcdctl does. `None` if standard input is not a terminal.
pub fn prompt_for_password() -> Result<Option<Secret>, Fatal> {
    if !io::stdin().is_terminal() {
        return Ok(None);
    }
    let password = rpassword::prompt_password("Password: ")
        .map_err(|error| fatal![Cause::Failed, "cannot read the password: {error}"])?;
    Ok(Some(Secret::new(password)))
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
