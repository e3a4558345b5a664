//! Decodes the files that operators write, such as the configuration and credentials. Pure.

use super::{Message, message};

/// Decodes UTF-8, or the UTF-16 that a byte-order mark announces, and removes the mark.
pub fn decode(bytes: &[u8]) -> Result<String, Message> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    let is_wrong = |c| c == '\0' || is_malformed && c == char::REPLACEMENT_CHARACTER;
    match text.lines().position(|line| line.contains(is_wrong)) {
        Some(index) => Err(message![
            format!("line {}: not valid UTF-8", index + 1),
            hint = "save the file as UTF-8"
        ]),
        None => Ok(text.into_owned()),
    }
}
