//! Key ranges, and their conversion from and to the `key` and `range_end` fields of etcd's
//! requests. Pure.

use crate::text::Escape as _;
use std::ops::Bound;

use bytes::Bytes;

/// A non-empty half-open range of keys.
///
/// Keys are ordered bytewise. A single key `k` is the range from `k` to the key right after it,
/// which is `k` with a zero byte appended.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct KeyRange {
    start: Bytes,
    /// None if the range is unbounded.
    end: Option<Bytes>,
}

impl KeyRange {
    /// The range that a request's `key` and `range_end` specify; None if it is empty.
    ///
    /// # Source
    /// etcd `mvcc/kvstore_txn.go`: an empty range end selects the single key, a single zero byte
    /// selects all keys from `key` on, and any other range end is exclusive.
    pub fn of_request(key: &Bytes, range_end: &Bytes) -> Option<Self> {
        if range_end.is_empty() {
            return Some(Self::single(key));
        }
        if range_end.as_ref() == [0] {
            return Some(Self::from(key.clone()));
        }
        Self::between(key.clone(), range_end.clone())
    }

    pub fn single(key: &Bytes) -> Self {
        Self { start: key.clone(), end: Some(successor(key)) }
    }

    /// Keys `k` with `start <= k < end`; None if that is empty.
    pub fn between(start: Bytes, end: Bytes) -> Option<Self> {
        (start < end).then_some(Self { start, end: Some(end) })
    }

    /// Every key from `start` on.
    pub fn from(start: Bytes) -> Self {
        Self { start, end: None }
    }

    /// Every key that starts with `prefix`, which must not be empty.
    pub fn prefix(prefix: &Bytes) -> Self {
        let mut end = prefix.to_vec();
        while let Some(last) = end.pop() {
            if last < 0xff {
                end.push(last + 1);
                return Self { start: prefix.clone(), end: Some(end.into()) };
            }
        }
        Self::from(prefix.clone())
    }

    pub fn start(&self) -> &Bytes {
        &self.start
    }

    /// The exclusive end; None if the range is unbounded.
    pub fn end(&self) -> Option<&Bytes> {
        self.end.as_ref()
    }

    /// The key, if the range contains exactly one.
    pub fn as_single(&self) -> Option<&Bytes> {
        let end = self.end.as_ref()?;
        let one = end.len() == self.start.len() + 1
            && end.last() == Some(&0)
            && end.starts_with(&self.start);
        one.then_some(&self.start)
    }

    /// The part of the range after `key`; None if that part is empty.
    pub fn after(&self, key: &Bytes) -> Option<Self> {
        self.intersection(&Self::from(successor(key)))
    }

    /// Splits the range into the part that a page of keys covers, and the rest, if any. `last` is
    /// the page's last key if more keys follow. Keys that are later added after `last` fall into
    /// the rest.
    pub fn split_after(&self, last: Option<&Bytes>) -> (Self, Option<Self>) {
        let Some(rest) = last.and_then(|last| self.after(last)) else {
            return (self.clone(), None);
        };
        let covered = Self::between(self.start.clone(), rest.start.clone());
        (covered.unwrap_or_else(|| self.clone()), Some(rest))
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        self.start.as_ref() <= key && self.end.as_ref().is_none_or(|end| key < end.as_ref())
    }

    pub fn overlaps(&self, other: &Self) -> bool {
        let starts_before_end =
            |a: &Self, b: &Self| b.end.as_ref().is_none_or(|end| a.start < *end);
        starts_before_end(self, other) && starts_before_end(other, self)
    }

    pub fn intersection(&self, other: &Self) -> Option<Self> {
        if !self.overlaps(other) {
            return None;
        }
        let end = self.end.iter().chain(&other.end).min().cloned();
        Some(Self { start: (&self.start).max(&other.start).clone(), end })
    }

    /// The parts of this range outside `hole`: at most two, in ascending order.
    pub fn without(&self, hole: &Self) -> Vec<Self> {
        if !self.overlaps(hole) {
            return vec![self.clone()];
        }
        let mut parts = Vec::new();
        parts.extend(Self::between(self.start.clone(), hole.start.clone()));
        if let Some(hole_end) = &hole.end
            && self.end.as_ref().is_none_or(|end| hole_end < end)
        {
            parts.push(Self { start: hole_end.clone(), end: self.end.clone() });
        }
        parts
    }

    /// The smallest range that contains both ranges.
    #[must_use]
    pub fn hull(&self, other: &Self) -> Self {
        let end = match (&self.end, &other.end) {
            (Some(a), Some(b)) => Some(a.max(b).clone()),
            (None, _) | (_, None) => None,
        };
        Self { start: (&self.start).min(&other.start).clone(), end }
    }

    /// The bounds in the form that `BTreeMap::range` accepts.
    pub fn bounds(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
        let end = self.end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        (Bound::Included(self.start.as_ref()), end)
    }

    /// The `range_end` field of a request: empty for a single key, one zero byte for an unbounded
    /// range.
    pub fn request_end(&self) -> Bytes {
        if self.as_single().is_some() {
            return Bytes::new();
        }
        self.end.clone().unwrap_or_else(|| Bytes::from_static(&[0]))
    }
}

/// Quoted, with non-ASCII bytes escaped.
impl std::fmt::Display for KeyRange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let start = self.start.escaped();
        match (self.as_single(), &self.end) {
            (None, None) if self.start.iter().all(|byte| *byte == 0) => f.write_str("every key"),
            (Some(key), _) => write!(f, "\"{}\"", key.escaped()),
            (None, Some(end)) => write!(f, "\"{start}\"..\"{}\"", end.escaped()),
            (None, None) => write!(f, "\"{start}\".."),
        }
    }
}

impl std::fmt::Debug for KeyRange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let start = self.start.escaped();
        match (self.as_single(), &self.end) {
            (Some(_), _) => write!(f, "[\"{start}\"]"),
            (None, Some(end)) => write!(f, "[\"{start}\", \"{}\")", end.escaped()),
            (None, None) => write!(f, "[\"{start}\", ..)"),
        }
    }
}

/// The smallest key that is greater than `key`.
fn successor(key: &Bytes) -> Bytes {
    [key.as_ref(), &[0]].concat().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(start: &'static str, end: &'static str) -> KeyRange {
        KeyRange::between(start.into(), end.into()).expect("not empty")
    }

    #[test]
    fn range_end_selects_one_key_an_open_or_a_bounded_range() {
        let key = Bytes::from_static(b"k");
        let single = KeyRange::of_request(&key, &Bytes::new()).unwrap();
        assert_eq!(single.as_single(), Some(&key));
        assert_eq!(single.request_end(), Bytes::new());
        let open = KeyRange::of_request(&key, &Bytes::from_static(&[0])).unwrap();
        assert!(open.contains(b"zzz") && !open.contains(b"j"));
        assert_eq!(open.request_end().as_ref(), [0]);
        assert_eq!(KeyRange::of_request(&key, &Bytes::from_static(b"a")), None);
        assert_eq!(KeyRange::of_request(&key, &key), None);
    }

    #[test]
    fn prefix_end_increments_the_last_byte_below_0xff() {
        assert_eq!(KeyRange::prefix(&Bytes::from_static(b"a/")), range("a/", "a0"));
        let top = KeyRange::prefix(&Bytes::from_static(&[b'a', 0xff]));
        assert_eq!(top.end().map(Bytes::as_ref), Some(b"b".as_ref()));
        assert_eq!(KeyRange::prefix(&Bytes::from_static(&[0xff])).end(), None);
    }

    #[test]
    fn subtracting_a_range_leaves_the_parts_outside_it() {
        let all = KeyRange::from(Bytes::from_static(b"a"));
        assert_eq!(all.without(&range("c", "d")), [range("a", "c"), KeyRange::from("d".into())]);
        assert_eq!(range("a", "c").without(&range("c", "d")), [range("a", "c")]);
        assert_eq!(range("a", "d").without(&range("a", "b")), [range("b", "d")]);
        assert_eq!(range("a", "d").without(&all), []);
        assert_eq!(range("b", "d").without(&range("a", "c")), [range("c", "d")]);
    }

    #[test]
    fn intersection_is_the_common_part_of_two_ranges() {
        let from = KeyRange::from("b".into());
        assert_eq!(range("a", "c").intersection(&from), Some(range("b", "c")));
        assert_eq!(from.intersection(&range("a", "c")), Some(range("b", "c")));
        assert_eq!(from.intersection(&KeyRange::from("a".into())), Some(from));
        let wide = range("a", "d");
        let narrow = range("b", "c");
        assert_eq!(wide.intersection(&narrow), Some(narrow.clone()));
        assert_eq!(range("a", "b").intersection(&narrow), None);
    }

    #[test]
    fn overlap_is_symmetric_and_excludes_touching() {
        assert!(!range("a", "b").overlaps(&range("b", "c")));
        assert!(range("a", "c").overlaps(&range("b", "c")));
        assert!(KeyRange::from("b".into()).overlaps(&range("a", "c")));
        assert!(!range("a", "b").overlaps(&KeyRange::from("b".into())));
    }
}
