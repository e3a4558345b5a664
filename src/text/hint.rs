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

/// Groups the URLs of servers whose errors differ only in the server's own address.
pub fn by_cause<'a>(errors: impl IntoIterator<Item = (&'a str, String)>) -> Vec<(String, String)> {
    let mut groups: Vec<(Vec<&str>, String, String)> = Vec::new();
    for (url, error) in errors {
        let authority = url.rsplit('/').next().unwrap_or(url);
        let general = error.replace(url, "each").replace(authority, "each");
        match groups.iter_mut().find(|it| it.2 == general) {
            Some(group) => group.0.push(url),
            None => groups.push((vec![url], error, general)),
        }
    }
    let groups = groups.into_iter().map(|(urls, first, general)| {
        let error = if urls.len() == 1 { first } else { general };
        (urls.join(", "), error)
    });
    groups.collect()
}

/// One message for the errors of several servers, with each distinct error once.
pub fn join_by_cause<'a>(errors: impl IntoIterator<Item = (&'a str, String)>) -> String {
    let groups = by_cause(errors).into_iter();
    join_failures(groups.map(|(urls, error)| format!("{urls}: {error}")))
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
    fn an_error_that_servers_share_is_reported_once() {
        let errors = [
            ("http://a:1", "cannot connect to a:1"),
            ("http://b:1", "b:1 is slow"),
            ("http://c:1", "cannot connect to c:1"),
        ];
        assert_eq!(
            join_by_cause(errors.map(|(url, error)| (url, error.to_owned()))),
            "http://a:1, http://c:1: cannot connect to each; http://b:1: b:1 is slow"
        );
    }

    #[test]
    fn hints_follow_all_causes_once() {
        let failures = ["a: x; hint: h", "b: y", "c: x; hint: h"].map(str::to_owned);
        assert_eq!(join_failures(failures), "a: x; b: y; c: x; hint: h");
    }
}
