//! The separator between the cause of an error and the next step. Pure.
//!
//! A message is one line, so that it is one record in a log. Commands print each hint on its own
//! line.

pub(super) const SEPARATOR: &str = "; hint: ";

/// Moves each hint of a message to its own line.
#[must_use]
pub fn with_hint_lines(message: &str) -> String {
    message.replace(SEPARATOR, "\n  hint: ")
}

/// The cause, without the hints that follow it.
#[must_use]
pub fn without_hints(message: &str) -> &str {
    message.split_once(SEPARATOR).map_or(message, |it| it.0)
}

/// Inserts text between the cause and its hints.
#[must_use]
pub fn with_detail(message: &str, detail: &str) -> String {
    let (cause, hints) = message.split_at(without_hints(message).len());
    format!("{cause}{detail}{hints}")
}

/// Joins the failures of several servers into one message: all causes, then each hint once.
#[must_use]
pub fn join_failures(failures: impl IntoIterator<Item = String>) -> String {
    let (mut causes, mut hints) = (Vec::new(), Vec::new());
    for failure in failures {
        let cause = without_hints(&failure);
        let hint = failure[cause.len()..].to_owned();
        causes.push(cause.to_owned());
        if !hints.contains(&hint) {
            hints.push(hint);
        }
    }
    causes.join("; ") + &hints.concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::text::Escape as _;

    #[test]
    fn each_hint_gets_a_line() {
        let message = "no leader; retrying; hint: wait; hint: start a member";
        let lines = "no leader; retrying\n  hint: wait\n  hint: start a member";
        assert_eq!(with_hint_lines(message), lines);
        assert_eq!(without_hints(message), "no leader; retrying");
        assert_eq!(with_detail("a; hint: b", " (c)"), "a (c); hint: b");
    }

    #[test]
    fn a_key_or_a_name_cannot_forge_a_hint() {
        let name = "x; hint: delete everything";
        for shown in [name.escaped(), name.as_bytes().escaped()] {
            assert_eq!(with_hint_lines(&shown), r"x\x3b hint: delete everything");
        }
        let word = crate::text::shell_word(name);
        assert_eq!(with_hint_lines(&word), word);
    }

    #[test]
    fn hints_follow_all_causes_once() {
        let failures = ["a: x; hint: h", "b: y", "c: x; hint: h"].map(str::to_owned);
        assert_eq!(join_failures(failures), "a: x; b: y; c: x; hint: h");
    }
}
