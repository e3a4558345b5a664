//! Parses and formats key prefixes for the command line and for messages. `\xHH` denotes any byte,
//! and other characters are literal. Pure.
//!
//! Lists of prefixes are split at commas, and rewrites at the first `=`. Inside a prefix, these two
//! characters are written as `\x2c` and `\x3d`.

use bytes::Bytes;
use etcd_syncer_base::text::unescape;

/// Accepts every escape with which keys are printed.
pub fn parse_key(text: &str) -> Result<Bytes, &'static str> {
    if text.trim() != text {
        return Err(
            "leading or trailing whitespace is probably a mistake (write an intended space as \
             \\x20)",
        );
    }
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((first, after)) = rest.split_first() {
        let (byte, after) =
            if *first == b'\\' { unescape(rest).ok_or(ESCAPES)? } else { (*first, after) };
        bytes.push(byte);
        rest = after;
    }
    Ok(bytes.into())
}

/// Rejects an ending that shells and other tools interpret. As part of the prefix, it would make a
/// stream replicate no key, or the keys that it was meant to exclude.
pub(super) fn scope_prefix(text: &str) -> Result<Bytes, &'static str> {
    if text.ends_with(['*', '"', '\'', '`']) {
        return Err("a prefix has no wildcard or quotes, so omit the last character (write an \
                    intended * as \\x2a, and \" as \\x22)");
    }
    // An escape such as `\t` is more likely a backslash that was not doubled, as in `corp\team`.
    if text.replace(r"\\", "").replace(r"\x", "").contains('\\') {
        return Err(ESCAPES);
    }
    parse_key(text)
}

const ESCAPES: &str = "a backslash must start \\xHH (a byte in hexadecimal) or \\\\";

/// Escapes a key or prefix. The result is always a single line.
pub(super) fn show(key: &[u8]) -> String {
    let shown = key.iter().map(|byte| match byte {
        b'\\' => "\\\\".to_owned(),
        b',' | b'=' | b'\'' | b'`' | b'"' | b'*' => format!("\\x{byte:02x}"),
        byte if byte.is_ascii_graphic() => char::from(*byte).to_string(),
        byte => format!("\\x{byte:02x}"),
    });
    shown.collect()
}
