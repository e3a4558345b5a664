//! Formats a count with its noun in singular or plural, for messages. Pure.

use std::fmt::Display;

/// For example "1 key", "2 keys", "3 entries".
pub fn pluralize(number: impl Display, noun: &str) -> String {
    let number = number.to_string();
    match noun.strip_suffix("ry") {
        _ if number == "1" => format!("1 {noun}"),
        Some(stem) => format!("{number} {stem}ries"),
        None => format!("{number} {noun}s"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_is_singular() {
        let keys = [0, 1, 11].map(|number| pluralize(number, "key"));
        assert_eq!(keys, ["0 keys", "1 key", "11 keys"]);
        let entries = [1, 2].map(|number| pluralize(number, "entry"));
        assert_eq!(entries, ["1 entry", "2 entries"]);
    }
}
