//! Selects keys by prefixes and patterns. Pure.

use bytes::Bytes;
use etcd_syncer_base::text::{Message, message, unescape};
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_model::pipeline::scope::parse_prefix;
use wildcard::Wildcard;

/// Without any prefix or pattern, all keys. etcd-syncer's own keys are never selected.
#[derive(Clone, Debug)]
pub struct Selection {
    prefixes: Vec<Bytes>,
    patterns: Vec<Wildcard<'static>>,
}

impl Selection {
    pub fn new(prefixes: &[String], patterns: &[String]) -> Result<Self, Message> {
        if prefixes.iter().chain(patterns).any(String::is_empty) {
            let text = message![
                "--prefix or --pattern is empty",
                hint = "--pattern='*' selects all keys"
            ];
            return Err(text);
        }
        let prefixes = prefixes.iter();
        let prefixes = prefixes.map(|prefix| {
            parse_prefix(&with_hex_escapes(prefix))
                .map_err(|why| format!("--prefix {prefix:?}: {why}"))
        });
        let patterns = patterns.iter().map(|text| {
            let pattern = Wildcard::from_owned(unescape_pattern(text));
            pattern.map_err(|why| format!("--pattern {text:?}: {why}"))
        });
        Ok(Self {
            prefixes: prefixes.collect::<Result<_, _>>()?,
            patterns: patterns.collect::<Result<_, _>>()?,
        })
    }

    #[must_use]
    pub fn is_everything(&self) -> bool {
        self.prefixes.is_empty() && self.patterns.is_empty()
    }

    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        !key.starts_with(reserved::PREFIX.as_bytes())
            && (self.is_everything()
                || self.prefixes.iter().any(|prefix| key.starts_with(prefix))
                || self.patterns.iter().any(|pattern| pattern.is_match(key)))
    }
}

/// Rewrites the escapes of printed keys to the only form that a prefix accepts.
fn with_hex_escapes(text: &str) -> String {
    let mut rewritten = String::new();
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        if let Some((byte, after)) = unescape(rest.as_bytes()) {
            rewritten += &format!("\\x{byte:02x}");
            rest = &rest[rest.len() - after.len()..];
        } else {
            rewritten.push(first);
            rest = &rest[first.len_utf8()..];
        }
    }
    rewritten
}

/// Replaces the escapes of printed keys, and leaves `\*` and `\?` to the pattern's syntax.
fn unescape_pattern(text: &str) -> Vec<u8> {
    let mut pattern = Vec::new();
    let mut rest = text.as_bytes();
    while let Some((first, after)) = rest.split_first() {
        let escape = unescape(rest);
        let (byte, after) = escape.unwrap_or((*first, after));
        if escape.is_some() && matches!(byte, b'*' | b'?' | b'\\') {
            pattern.push(b'\\');
        }
        pattern.push(byte);
        rest = after;
    }
    pattern
}

#[cfg(test)]
mod tests {
    use etcd_syncer_base::text::Escape as _;

    use super::*;

    #[test]
    fn a_printed_key_selects_itself() {
        for byte in 0..=u8::MAX {
            let key = [b'a', byte, b'n'];
            let printed = [key.escaped()];
            assert!(
                Selection::new(&printed, &[]).unwrap().contains(&key),
                "{printed:?}"
            );
            assert!(
                Selection::new(&[], &printed).unwrap().contains(&key),
                "{printed:?}"
            );
        }
        let stars = Selection::new(&[], &[r"\x2a\**".to_owned()]).unwrap();
        assert!(stars.contains(b"**a") && !stars.contains(b"a*") && !stars.contains(b"*a"));
    }
}
