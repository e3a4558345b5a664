//! Recognises a Kubernetes object whose deletion has been requested. Pure.
//!
//! An object with a finalizer or a grace period first gets `metadata.deletionTimestamp`, and its
//! key is deleted later. Helm marks the record of a release with a label. An object that is
//! restored with its mark is deleted again, and a namespace takes its content with it.

use crate::formats::ENCRYPTED;
use crate::object::is_marked;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeletionMark {
    Absent,
    Present,
    /// The object is encrypted, so any update may have marked it.
    Hidden,
}

impl DeletionMark {
    /// A value that is no Kubernetes object has no mark.
    pub fn of(value: &[u8]) -> Self {
        if value.starts_with(ENCRYPTED) {
            Self::Hidden
        } else if may_be_marked(value) && is_marked(value) {
            Self::Present
        } else {
            Self::Absent
        }
    }
}

/// Searching JSON is much faster than parsing it.
fn may_be_marked(value: &[u8]) -> bool {
    let has_word = |text: &str| text.contains("deletionTimestamp") || text.contains("uninstall");
    !value.starts_with(b"{") || str::from_utf8(value).is_ok_and(has_word)
}

#[cfg(test)]
mod tests {
    use super::DeletionMark::{self, Absent, Hidden, Present};

    /// Any client can write such a value. Only prost's recursion limit stops its decoding.
    #[test]
    fn nested_groups_do_not_overflow_the_stack() {
        const START_OF_GROUP: u8 = 15 << 3 | 3;
        let paths: [&[u32]; 4] = [&[], &[2], &[2, 1], &[2, 1, 11]];
        for path in paths {
            let mut message = vec![START_OF_GROUP; 1 << 20];
            for field in path.iter().rev() {
                let content = std::mem::take(&mut message);
                prost::encoding::bytes::encode(*field, &content, &mut message);
            }
            let value = [b"k8s\0", &message[..]].concat();
            assert_eq!(DeletionMark::of(&value), Absent, "{path:?}");
        }
    }

    #[test]
    fn only_the_objects_own_metadata_counts() {
        let cases: [(&[u8], DeletionMark); 11] = [
            (b"\xd9\xd9\xf7\xa2\x41n\x07\x48metadata\xa1\x51deletionTimestamp\x41t", Present),
            (b"\xd9\xd9\xf7\xa1\x44spec\xa1\x51deletionTimestamp\x41t", Absent),
            (b"k8s\0\x12\x09\x0a\x07\x0a\x01a\x4a\x02\x08\x01", Present),
            (b"k8s\0\x12\x09\x0a\x07\x0a\x01a\x42\x02\x08\x01", Absent),
            (b"k8s\0\x12\x09\x0a", Absent),
            (br#"{"actions":[],"metadata":{"deletionTimestamp":"2026"}}"#, Present),
            (br#"{"kind":"Pod","metadata":{"deletionTimestamp":null}}"#, Absent),
            (br#"{"kind":"A","metadata":{},"spec":{"deletionTimestamp":"1"}}"#, Absent),
            (
                br#"{"kind":"","metadata":{"labels":{"owner":"helm","status":"uninstalling"}}}"#,
                Present,
            ),
            (b"k8s:enc:aescbc:v1:key:", Hidden),
            (b"deletionTimestamp", Absent),
        ];
        for (value, mark) in cases {
            assert_eq!(DeletionMark::of(value), mark, "{}", value.escape_ascii());
        }
    }
}
