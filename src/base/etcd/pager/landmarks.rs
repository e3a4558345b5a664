//! A sparse sample of a cluster's keys, which bounds the number of keys in a request's range. Pure.
//!
//! etcd walks every key in the range, whatever the limit, and applies no write meanwhile. A range
//! can be narrow and still contain all keys, so only known keys can bound it.

use std::sync::Arc;

use bytes::Bytes;
use itertools::Itertools as _;

use super::BoundedRange;
use crate::etcd::range::KeyRange;

/// etcd counts this many keys within a few milliseconds.
const PART_KEYS: usize = 10_000;

/// Sorted. They affect only the cost of a read, so they may be outdated or missing.
#[derive(Clone, Debug)]
pub struct Landmarks(Arc<[Bytes]>);

/// Takes keys that are about [`Landmarks::SPACING`] apart, in any order.
impl FromIterator<Bytes> for Landmarks {
    fn from_iter<I: IntoIterator<Item = Bytes>>(keys: I) -> Self {
        Self(keys.into_iter().sorted_unstable().dedup().collect())
    }
}

impl Landmarks {
    /// The usual number of keys from one landmark to the next.
    pub const SPACING: usize = 500;

    /// For a cluster whose keys are unknown, so that a request may span all of them. A test lists
    /// every caller with its reason.
    pub fn unavailable() -> Self {
        Self(Arc::default())
    }

    /// Samples all keys of a cluster.
    pub fn of<'a>(keys: impl Iterator<Item = &'a [u8]>) -> Self {
        let chosen = keys.step_by(Self::SPACING);
        chosen.map(Bytes::copy_from_slice).collect()
    }

    pub fn keys(&self) -> &[Bytes] {
        &self.0
    }

    /// Renames the landmarks, and drops those without a new name.
    #[must_use]
    pub fn renamed(&self, rename: impl Fn(&Bytes) -> Option<Bytes>) -> Self {
        self.0.iter().filter_map(rename).collect()
    }

    /// The start of `range` with a little more than `keys` keys. `None` if the range has fewer.
    pub(super) fn head(&self, range: &KeyRange, keys: usize) -> Option<KeyRange> {
        let next = self.0.partition_point(|key| key <= range.start());
        let end = self.0.get(next + keys.div_ceil(Self::SPACING))?;
        KeyRange::between(range.start().clone(), end.clone()).filter(|_| range.contains(end))
    }

    /// Divides `range` into parts that can each be counted in one request.
    pub fn split(&self, range: &KeyRange) -> Vec<BoundedRange> {
        let mut parts = Vec::new();
        let mut rest = range.clone();
        while let Some(head) = self.head(&rest, PART_KEYS)
            && let Some(tail) = rest.without(&head).pop()
        {
            parts.push(BoundedRange(head));
            rest = tail;
        }
        parts.push(BoundedRange(rest));
        parts
    }
}

#[cfg(test)]
mod tests {
    use super::super::{PageSize, PageSummary, Pager};
    use super::*;

    /// Nearly all keys share a long prefix, which no estimate from the first keys can foresee.
    fn keys() -> Vec<Bytes> {
        let pods = (0..50_000).map(|pod| format!("/registry/pods/default/{pod:06}"));
        let all = ["/a".to_owned()].into_iter().chain(pods);
        all.chain(["z".to_owned()]).map(Bytes::from).collect()
    }

    fn within<'a>(keys: &'a [Bytes], range: &KeyRange) -> &'a [Bytes] {
        let keys = &keys[keys.partition_point(|key| key < range.start())..];
        &keys[..keys.partition_point(|key| range.contains(key))]
    }

    #[test]
    fn the_parts_of_a_range_are_small_and_have_each_key_once() {
        let keys = keys();
        let landmarks = Landmarks::of(keys.iter().map(AsRef::as_ref));
        for range in [
            KeyRange::from("\0".into()),
            KeyRange::prefix(&"/registry/pods/default/01".into()),
            KeyRange::between(keys[500].clone(), keys[11_000].clone()).unwrap(),
            KeyRange::single(&keys[500]),
        ] {
            let parts = landmarks.split(&range);
            let parts: Vec<_> = parts.iter().map(|part| within(&keys, part)).collect();
            assert_eq!(parts.concat(), within(&keys, &range));
            assert!(parts.iter().all(|part| part.len() <= 10_500), "{range:?}");
            let whole = Landmarks::unavailable().split(&range);
            assert_eq!(whole, [BoundedRange(range)]);
        }
    }

    #[test]
    fn no_request_of_a_guided_pager_spans_many_pages() {
        let keys = keys();
        let mut read = Vec::new();
        let landmarks = Landmarks::of(keys.iter().map(AsRef::as_ref));
        let all = KeyRange::from("\0".into());
        let mut pager = Pager::new(all, PageSize::Keys(1_000), landmarks);
        while let Some(request) = pager.request() {
            let walked = within(&keys, &request.range);
            assert!(walked.len() <= 1_500, "{request:?}");
            let page = walked.iter().take(request.limit);
            let page: Vec<_> = page.map(|key| (key.clone(), ())).collect();
            pager.advance(&request, PageSummary::of_keys(&request, &page));
            read.extend(page.into_iter().map(|(key, ())| key));
        }
        assert_eq!(read, keys);
    }
}
