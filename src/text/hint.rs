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
}
