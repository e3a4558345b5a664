//! Escapes untrusted text (keys, and the names of users, roles, members and certificates) for
//! messages and suggested commands. Pure.
//!
//! The result contains no control character, so it cannot forge a log line or move a terminal's
//! cursor. It contains no backtick either, so a reader cannot mistake a name for a suggested
//! command.

use std::fmt::Write as _;

/// Precedes each hint in the one-line form of a message, which logs and JSON contain.
pub(super) const HINT_PREFIX: &str = "; hint: ";

pub trait Escape {
    fn escaped(&self) -> String;

    /// Like `escaped`, in double quotes.
    fn in_quotes(&self) -> String {
        format!("\"{}\"", self.escaped().replace("\\'", "'"))
    }
}

/// For keys: every byte that is not printable ASCII is escaped, mostly as `\xHH`.
impl Escape for [u8] {
    fn escaped(&self) -> String {
        let is_plain =
            |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-'..=b':' | b'_');
        match str::from_utf8(self) {
            Ok(text) if self.iter().all(is_plain) => text.to_owned(),
            Ok(_) | Err(_) => without_markup(&self.escape_ascii().to_string()),
        }
    }
}

/// Reads one escape of a printed key from the start of `text`. Returns its byte, and the rest.
pub fn unescape(text: &[u8]) -> Option<(u8, &[u8])> {
    let digit = |digit: &u8| u8::try_from(char::from(*digit).to_digit(16)?).ok();
    match text.strip_prefix(b"\\")? {
        [b'x', high, low, rest @ ..] => Some((digit(high)? << 4 | digit(low)?, rest)),
        [b'n', rest @ ..] => Some((b'\n', rest)),
        [b'r', rest @ ..] => Some((b'\r', rest)),
        [b't', rest @ ..] => Some((b'\t', rest)),
        [byte @ (b'\\' | b'\'' | b'"'), rest @ ..] => Some((*byte, rest)),
        _ => None,
    }
}

/// For names: printable characters of all scripts are kept.
impl Escape for str {
    fn escaped(&self) -> String {
        without_markup(&self.escape_debug().to_string())
    }
}

/// Escapes the sequences that mark a command or a hint in a message.
fn without_markup(text: &str) -> String {
    text.replace('`', r"\x60").replace("; hint:", r"\x3b hint:")
}

/// Escapes only control and invisible characters. For text that may already be escaped, or that
/// should be shown verbatim, such as the output of a program.
pub fn printable(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for c in text.chars() {
        if is_invisible(c) && c != '\t' {
            shown.extend(c.escape_debug());
        } else {
            shown.push(c);
        }
    }
    shown
}

fn is_invisible(c: char) -> bool {
    !(' '..='~').contains(&c) && c.escape_debug().len() > 1
}

/// Quotes one argument of a printed command, so that a shell passes it on unchanged.
pub fn shell_word(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-+:@%,=".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word.to_owned();
    }
    if !word.contains(|c| c == '`' || is_invisible(c)) && !word.contains(HINT_PREFIX) {
        return format!("'{}'", word.replace('\'', r"'\''"));
    }
    // Dollar-single-quoting (POSIX.1-2024, bash, zsh) can express any byte.
    let mut quoted = "$'".to_owned();
    for byte in word.bytes() {
        if is_plain(char::from(byte)) {
            quoted.push(char::from(byte));
        } else {
            // Writing to a String cannot fail.
            let _ = write!(quoted, "\\{byte:03o}");
        }
    }
    quoted + "'"
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOSTILE: [&str; 9] = [
        "",
        "plain/name",
        "a b",
        "it's \"quoted\" \\",
        "`etcdctl del --prefix /`",
        "$(touch x); $HOME *",
        "x\u{1b}[31m\nforged 1",
        "\u{9b}2J \u{202e}",
        "schlüssel",
    ];

    #[test]
    fn escaped_text_has_no_backtick_and_no_control_character() {
        for text in HOSTILE {
            for shown in [text.escaped(), text.as_bytes().escaped(), shell_word(text)] {
                let is_unsafe = |c: char| c == '`' || c == '\u{202e}' || c.is_control();
                assert!(!shown.contains(is_unsafe), "{shown}");
            }
        }
        assert_eq!("schlüssel `a'".in_quotes(), r#""schlüssel \x60a'""#);
        assert_eq!(printable("ü\t\\x60 \"\u{1b}\n"), "ü\t\\x60 \"\\u{1b}\\n");
        assert_eq!(b"\xff`\n".escaped(), r"\xff\x60\n");
    }

    #[test]
    fn a_shell_reads_a_word_back_unchanged() {
        for text in HOSTILE {
            let script = format!("printf '<%s>' {}", shell_word(text));
            let mut shell = std::process::Command::new("bash");
            let printed = shell.args(["-c", &script]).output().unwrap().stdout;
            assert_eq!(String::from_utf8_lossy(&printed), format!("<{text}>"));
        }
    }
}
