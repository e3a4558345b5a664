//! Parses and formats key prefixes for the command line and for messages. `\xHH` denotes any byte,
//! and other characters are literal. Pure.
//!
//! Lists of prefixes are split at commas, and rewrites at the first `=`. Inside a prefix, these two
//! characters are written as `\x2c` and `\x3d`.

use bytes::Bytes;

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
        rest = after;
        if *first != b'\\' {
            bytes.push(*first);
            continue;
        }
        let (byte, after) = match rest {
            [b'\\', after @ ..] => (b'\\', after),
            [b'x', high, low, after @ ..] => (hex(*high)? << 4 | hex(*low)?, after),
            _ => return Err(ESCAPES),
        };
        bytes.push(byte);
        rest = after;
    }
    Ok(bytes.into())
}

const ESCAPES: &str = "a backslash must start \\xHH (a byte in hexadecimal) or \\\\";

fn hex(digit: u8) -> Result<u8, &'static str> {
    let value = char::from(digit).to_digit(16).ok_or(ESCAPES)?;
    u8::try_from(value).map_err(|_| ESCAPES)
}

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
