//! Selects keys by prefixes, patterns and Kubernetes namespaces. Pure.

use bytes::Bytes;
use etcd_syncer_base::text::{Message, message, unescape};
use etcd_syncer_kubernetes::{Category, Namespace, history_owners_of};
use etcd_syncer_model::pipeline::reserved::is_reserved;
use etcd_syncer_model::pipeline::scope::parse_key;
use wildcard::Wildcard;

/// Without any prefix, pattern or namespace, all keys. etcd-syncer's own keys are never selected.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    prefixes: Vec<Bytes>,
    patterns: Vec<Pattern>,
    namespaces: Vec<Namespace>,
    /// A selected workload also selects its objects of the category `History`.
    includes_history: bool,
}

#[derive(Clone, Debug)]
struct Pattern {
    wildcard: Wildcard<'static>,
    matches_one_key: bool,
}

impl Selection {
    pub fn new(prefixes: &[String], patterns: &[String]) -> Result<Self, Message> {
        if prefixes.iter().chain(patterns).any(String::is_empty) {
            let text =
                message!["--prefix or --pattern is empty", hint = "--pattern='*' selects all keys"];
            return Err(text);
        }
        let prefixes = prefixes
            .iter()
            .map(|prefix| parse_key(prefix).map_err(|why| format!("--prefix {prefix:?}: {why}")));
        let patterns = patterns.iter().map(|text| {
            let wildcard = Wildcard::from_owned(unescape_pattern(text));
            Ok::<_, String>(Pattern {
                wildcard: wildcard.map_err(|why| format!("--pattern {text:?}: {why}"))?,
                matches_one_key: !text.contains(['*', '?']),
            })
        });
        Ok(Self {
            prefixes: prefixes.collect::<Result<_, _>>()?,
            patterns: patterns.collect::<Result<_, _>>()?,
            ..Self::default()
        })
    }

    pub fn of_prefix(prefix: Bytes) -> Self {
        Self { prefixes: vec![prefix], ..Self::default() }
    }

    #[must_use]
    pub fn with_namespaces(self, namespaces: Vec<Namespace>) -> Self {
        Self { namespaces, ..self }
    }

    #[must_use]
    pub fn with_history_of_workloads(self) -> Self {
        Self { includes_history: true, ..self }
    }

    pub fn is_everything(&self) -> bool {
        self.prefixes.is_empty() && self.patterns.is_empty() && self.namespaces.is_empty()
    }

    /// True if the key is selected, whatever its value is.
    pub fn contains(&self, key: &[u8]) -> bool {
        let mut patterns = self.patterns.iter();
        !is_reserved(key)
            && (self.is_everything()
                || self.prefixes.iter().any(|prefix| key.starts_with(prefix))
                || patterns.any(|pattern| pattern.wildcard.is_match(key)))
    }

    /// True if the key is selected with some value.
    pub fn may_contain(&self, key: &[u8]) -> bool {
        let mut namespaces = self.namespaces.iter();
        self.contains(key)
            || !is_reserved(key) && namespaces.any(|namespace| namespace.may_contain(key))
            || self.has_owner_of(key)
    }

    pub(super) fn contains_with(&self, key: &[u8], value: &[u8]) -> bool {
        let mut namespaces = self.namespaces.iter();
        self.contains(key)
            || !is_reserved(key) && namespaces.any(|namespace| namespace.contains(key, value))
            || self.has_owner_of(key) && Category::of(key, value) == Category::History
    }

    fn has_owner_of(&self, key: &[u8]) -> bool {
        self.includes_history && history_owners_of(key).iter().any(|owner| self.contains(owner))
    }

    /// True if a prefix or a pattern is this very key.
    pub fn names(&self, key: &[u8]) -> bool {
        let mut exact = self.patterns.iter().filter(|pattern| pattern.matches_one_key);
        self.prefixes.iter().any(|prefix| prefix == key)
            || exact.any(|pattern| pattern.wildcard.is_match(key))
    }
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
            assert!(Selection::new(&printed, &[]).unwrap().contains(&key), "{printed:?}");
            assert!(Selection::new(&[], &printed).unwrap().contains(&key), "{printed:?}");
        }
        let stars = Selection::new(&[], &[r"\x2a\**".to_owned()]).unwrap();
        assert!(stars.contains(b"**a") && !stars.contains(b"a*") && !stars.contains(b"*a"));
    }
}
