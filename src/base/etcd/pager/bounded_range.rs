//! The only kind of range that the client reads. Pure.

use std::ops::Deref;

use bytes::Bytes;

use crate::etcd::range::KeyRange;

/// A range with so few keys that walking them does not delay writes. Most come from a
/// [`Pager`](super::Pager) or from [`Landmarks::split`](super::Landmarks::split).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BoundedRange(pub(super) KeyRange);

impl BoundedRange {
    pub fn single(key: &Bytes) -> Self {
        Self(KeyRange::single(key))
    }

    /// Splits `range` at `next`, the first key after a page of known keys. Without such a key, the
    /// page is the whole range.
    pub fn before(range: &KeyRange, next: Option<Bytes>) -> (Self, Option<KeyRange>) {
        let page = next.and_then(|next| KeyRange::between(range.start().clone(), next));
        let page = page.unwrap_or_else(|| range.clone());
        let rest = range.without(&page).pop();
        (Self(page), rest)
    }

    /// For a range that no known key can divide. A test lists every caller with its reason.
    pub fn unchecked(range: KeyRange) -> Self {
        Self(range)
    }

    /// The range in which the same keys are stored under other names.
    #[must_use]
    pub fn renamed(&self, rename: impl FnOnce(&KeyRange) -> KeyRange) -> Self {
        Self(rename(&self.0))
    }
}

impl Deref for BoundedRange {
    type Target = KeyRange;

    fn deref(&self) -> &KeyRange {
        &self.0
    }
}
