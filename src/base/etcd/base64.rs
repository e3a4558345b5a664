//! Base64 with the rules of Go's decoder, which etcd uses for password hashes in auth requests.
//! Pure.

use base64::alphabet::STANDARD;
use base64::engine::{Engine as _, GeneralPurpose, GeneralPurposeConfig};

/// Accepts exactly the input that etcd accepts, since the primary rejects a request that it cannot
/// decode: the standard alphabet with padding, line breaks anywhere, and any value in the unused
/// bits of the last character.
///
/// # Source
/// Go `encoding/base64`, `StdEncoding.DecodeString`.
pub fn decode(text: &str) -> Option<Vec<u8>> {
    ENGINE.decode(text.replace(['\r', '\n'], "")).ok()
}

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
    fn valid_base64_is_decoded() {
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
    fn invalid_base64_is_rejected() {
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
