//! Decodes configuration and password files in the encodings that editors and PowerShell produce.
//! Pure.

use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE};
use etcd_syncer_base::text::{Message, message};

/// Decodes UTF-8 or UTF-16, and removes a byte-order mark if there is one.
pub(super) fn decode(bytes: &[u8]) -> Result<String, Message> {
    let without_bom: &Encoding = match bytes {
        [1..=127, 0, ..] => UTF_16LE,
        [0, 1..=127, ..] => UTF_16BE,
        _ => UTF_8,
    };
    let (text, _, is_malformed) = without_bom.decode(bytes);
    let is_wrong = |c| c == '\0' || is_malformed && c == char::REPLACEMENT_CHARACTER;
    match text.lines().position(|line| line.contains(is_wrong)) {
        Some(index) => Err(message![
            format!("line {}: not valid UTF-8", index + 1),
            hint = "save the file as UTF-8"
        ]),
        None => Ok(text.into_owned()),
    }
}
