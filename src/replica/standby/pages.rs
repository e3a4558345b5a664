//! Reads a range of any size in answers of a bounded one.

use bytes::Bytes;

use super::{Failure, KeyValue, Standby};
use crate::etcd::ids::Revision;
use crate::etcd::range::KeyRange;

/// Bytes of keys and values wished for in one answer; a client takes 4 MiB by default.
const PAGE_BYTES: usize = 1 << 20;
const FIRST_LIMIT: usize = 4;
/// Also for keys without values.
const LIMIT_MAX: usize = 10_000;

/// The unread part of a range.
#[derive(Clone, Debug)]
pub struct Pages {
    rest: Option<KeyRange>,
    limit: usize,
}

impl Pages {
    #[must_use]
    pub fn new(range: KeyRange) -> Self {
        Self {
            rest: Some(range),
            limit: FIRST_LIMIT,
        }
    }

    /// True once the last key was read.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.rest.is_none()
    }

    /// The next keys with their values; empty at the end. After a failure the same page can be
    /// asked for again, and will be smaller.
    pub async fn next<S: Standby>(&mut self, standby: &mut S) -> Result<Vec<KeyValue>, Failure> {
        let Some(range) = self.rest.clone() else {
            return Ok(Vec::new());
        };
        let page = loop {
            match standby.read_range(&range, self.limit).await {
                Ok(page) => break page,
                Err(failure) => {
                    let is_single = self.limit == 1;
                    self.limit = (self.limit / 2).max(1);
                    // Fewer keys may fit.
                    if is_single || !matches!(failure, Failure::TooLarge(_)) {
                        return Err(failure);
                    }
                }
            }
        };
        let bytes: usize = page
            .iter()
            .map(|found| found.key.len() + found.value.len())
            .sum();
        let is_last = page.len() < self.limit;
        self.rest = match page.last() {
            Some(KeyValue { key: last, .. }) if !is_last => range.after(last),
            _ => None,
        };
        let each = bytes / page.len().max(1) + 1;
        self.limit = (PAGE_BYTES / each).clamp(1, LIMIT_MAX.min(self.limit * 8));
        Ok(page)
    }
}

/// Reads the revisions that created a key and wrote it last, of all keys in these ranges; `each`
/// hears them in order.
pub async fn read_all_revisions<S: Standby>(
    standby: &mut S,
    ranges: &[KeyRange],
    mut each: impl FnMut(Bytes, [Revision; 2]),
) -> Result<(), Failure> {
    for range in ranges {
        let mut rest = Some(range.clone());
        while let Some(range) = rest {
            let page = standby.read_revisions(&range, LIMIT_MAX).await?;
            let last = page.last().filter(|_| page.len() == LIMIT_MAX);
            rest = last.and_then(|(key, _)| range.after(key));
            for (key, revisions) in page {
                each(key, revisions);
            }
        }
    }
    Ok(())
}
