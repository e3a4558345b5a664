//! Reads a key range of any size from the standby in pages of bounded size.

use bytes::Bytes;
use etcd_syncer_base::etcd::pager::{Landmarks, PageRequest, PageSize, PageSummary, Pager};
use etcd_syncer_base::etcd::range::KeyRange;

use super::{Failure, KeyRevisions, KeyValue, Standby};

/// Starts with small pages, because ledger values are large.
const VALUES: PageSize = PageSize::adaptive(4);
const REVISIONS: PageSize = PageSize::Keys(10_000);

/// A cursor over a key range.
#[derive(Clone, Debug)]
pub struct Pages(Pager);

impl Pages {
    pub fn new(range: KeyRange, landmarks: Landmarks) -> Self {
        Self(Pager::new(range, VALUES, landmarks))
    }

    /// True once the last key has been read.
    pub fn is_finished(&self) -> bool {
        self.rest().is_none()
    }

    /// The unread part of the range. It may start well after the last key returned.
    pub fn rest(&self) -> Option<&KeyRange> {
        self.0.rest()
    }

    /// Continues at `key`, which may already have been read.
    pub fn seek(&mut self, key: &[u8]) {
        self.0.seek(key);
    }

    /// See [`Pager::end_next_page`].
    pub fn end_next_page(&mut self, key_after: impl FnOnce(&KeyRange, usize) -> Option<Bytes>) {
        self.0.end_next_page(key_after);
    }

    /// The next request; `None` at the end.
    pub fn request(&self) -> Option<PageRequest> {
        self.0.request()
    }

    /// Moves the cursor past the response to `request`, and returns the range that it covers.
    pub fn advance(&mut self, request: &PageRequest, page: &[KeyValue]) -> KeyRange {
        let last = page.last().filter(|_| page.len() == request.limit);
        let summary = PageSummary {
            keys: page.len(),
            bytes: page.iter().map(|kv| kv.key.len() + kv.value.len()).sum(),
            continues_after: last.map(|last| last.key.as_ref()),
        };
        self.0.advance(request, summary)
    }

    /// Makes the next page smaller. True if that is all that `failure` calls for.
    pub fn shrink_after(&mut self, failure: &Failure) -> bool {
        self.0.shrink() && matches!(failure, Failure::TooLarge(_))
    }

    /// The next keys with their values; empty at the end. After a failure, the next call retries
    /// with a smaller page.
    pub async fn next<S: Standby>(&mut self, standby: &mut S) -> Result<Vec<KeyValue>, Failure> {
        while let Some(request) = self.request() {
            let page = match standby.read_range(&request.range, request.limit).await {
                Ok(page) => page,
                Err(failure) if self.shrink_after(&failure) => continue,
                Err(failure) => return Err(failure),
            };
            self.advance(&request, &page);
            if !page.is_empty() {
                return Ok(page);
            }
        }
        Ok(Vec::new())
    }
}

/// Calls `visit` with the revisions of every key in `range`, in order.
pub async fn read_all_revisions<S: Standby>(
    standby: &mut S,
    range: &KeyRange,
    landmarks: &Landmarks,
    mut visit: impl FnMut(Bytes, KeyRevisions),
) -> Result<(), Failure> {
    let mut pager = Pager::new(range.clone(), REVISIONS, landmarks.clone());
    while let Some(request) = pager.request() {
        let page = standby.read_revisions(&request.range, request.limit).await?;
        pager.advance(&request, PageSummary::of_keys(&request, &page));
        for (key, revisions) in page {
            visit(key, revisions);
        }
    }
    Ok(())
}
