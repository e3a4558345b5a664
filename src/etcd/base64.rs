//! Base64 as etcd reads and writes it. Pure.

use base64::alphabet::STANDARD;
use base64::engine::{Engine as _, GeneralPurpose, GeneralPurposeConfig};

/// Accepts exactly the same input as the primary, which refuses a request that it cannot decode:
/// the standard alphabet with padding, line ends anywhere, and any value of the last letter's
/// unused bits.
///
/// # Source
/// Go `encoding/base64`, `StdEncoding.DecodeString`.
#[must_use]
pub fn decode(text: &str) -> Option<Vec<u8>> {
    ENGINE.decode(text.replace(['\r', '\n'], "")).ok()
}

#[must_use]
pub fn encode(bytes: &[u8]) -> String {
    ENGINE.encode(bytes)
}

const ENGINE: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true),
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_base64_is_read() {
        let rows: [(&str, &[u8]); 8] = [
            ("", b""),
            ("aA==", b"h"),
            ("aGk=", b"hi"),
            ("aGkh", b"hi!"),
            ("aGkhaGk=", b"hi!hi"),
            ("\na\r\nG\nk=\n\n", b"hi"),
            ("aB==", b"h"),
            ("+/+/", &[0xfb, 0xff, 0xbf]),
        ];
        for (text, expected) in rows {
            assert_eq!(decode(text).as_deref(), Some(expected), "{text:?}");
        }
        assert_eq!(encode(b"\xfb\xff\xbf\0"), "+/+/AA==");
    }

    #[test]
    fn what_is_not_is_refused() {
        for text in [
            "a",
            "aA",
            "aA=",
            "aGk",
            "=",
            "====",
            "a===",
            "aA==aA==",
            "aA==a",
            "aGk=a",
            "a-_a",
            "aG k",
            "aA=a",
            "aGkh=",
            "\u{e9}aaa",
        ] {
            assert_eq!(decode(text), None, "{text:?}");
        }
    }
}
