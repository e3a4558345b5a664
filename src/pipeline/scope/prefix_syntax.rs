//! Parses and formats key prefixes for the command line and for messages. `\xHH` denotes any byte,
//! and the other escapes of printed keys are accepted too. Pure.
//!
//! Lists of prefixes are split at commas, and rewrites at the first `=`. Inside a prefix, these two
//! characters are written as `\x2c` and `\x3d`.

use bytes::Bytes;

use crate::text::unescape;

pub fn prefix(text: &str) -> Result<Bytes, &'static str> {
    if text.trim() != text {
        return Err(
            "leading or trailing whitespace is probably a mistake (write an intended space as \
             \\x20)",
        );
    }
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((first, after)) = rest.split_first() {
        let (byte, after) = match first {
            b'\\' => unescape(rest).ok_or(ESCAPES)?,
            _ => (*first, after),
        };
        bytes.push(byte);
        rest = after;
    }
    Ok(bytes.into())
}

const ESCAPES: &str = "a backslash must start \\xHH (a byte in hexadecimal) or \\\\";

/// Escapes a key or prefix. The result is always a single line.
pub(super) fn show(key: &[u8]) -> String {
    let shown = key.iter().map(|byte| match byte {
        b'\\' => "\\\\".to_owned(),
        b',' | b'=' | b'\'' | b'`' => format!("\\x{byte:02x}"),
        byte if byte.is_ascii_graphic() => char::from(*byte).to_string(),
        byte => format!("\\x{byte:02x}"),
    });
    shown.collect()
}
