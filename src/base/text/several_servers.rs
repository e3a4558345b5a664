//! Combines the errors of several servers into one message. Pure.

use itertools::Itertools as _;

use super::message::{Message, message};

/// Servers whose errors differ only in the server's own address.
pub struct SharedError {
    /// Separated by commas.
    pub urls: String,
    pub error: Message,
}

/// All causes, then each distinct hint once.
pub fn join_failures(failures: impl IntoIterator<Item = Message>) -> Message {
    let failures = Vec::from_iter(failures);
    let causes = Message::plain(failures.iter().map(Message::cause).join("; "));
    let hints = failures.iter().flat_map(Message::hints);
    hints.unique_by(ToString::to_string).fold(causes, Message::with_hint)
}

/// Groups the errors of servers, each of which is given with the server's URL.
pub fn by_cause<'a>(errors: impl IntoIterator<Item = (&'a str, Message)>) -> Vec<SharedError> {
    struct Group {
        without_address: Message,
        shared: SharedError,
    }
    let mut groups: Vec<Group> = Vec::new();
    for (url, error) in errors {
        let authority = url.rsplit('/').next().unwrap_or(url);
        let without_address = error
            .map(|text| text.replace(url, "each").replace(authority, "each"), |command| command);
        let is_same = |group: &&mut Group| group.without_address == without_address;
        match groups.iter_mut().find(is_same) {
            Some(group) => {
                group.shared.urls += &format!(", {url}");
                group.shared.error = without_address;
            }
            None => groups.push(Group {
                without_address,
                shared: SharedError { urls: url.to_owned(), error },
            }),
        }
    }
    groups.into_iter().map(|group| group.shared).collect()
}

/// One message for the errors of several servers, with each distinct error once.
pub fn join_by_cause<'a>(errors: impl IntoIterator<Item = (&'a str, Message)>) -> Message {
    let groups = by_cause(errors).into_iter();
    join_failures(groups.map(|group| message![group.urls, ": ", group.error]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_that_servers_share_is_reported_once() {
        let errors = [
            ("http://a:1", "cannot connect to a:1"),
            ("http://b:1", "b:1 is slow"),
            ("http://c:1", "cannot connect to c:1"),
        ];
        assert_eq!(
            &*join_by_cause(errors.map(|(url, error)| (url, error.into()))),
            "http://a:1, http://c:1: cannot connect to each; http://b:1: b:1 is slow"
        );
    }

    #[test]
    fn hints_follow_all_causes_once() {
        let failures =
            [message!["a: x", hint = "h"], message!["b: y"], message!["c: x", hint = "h"]];
        assert_eq!(&*join_failures(failures), "a: x; b: y; c: x; hint: h");
    }
}
