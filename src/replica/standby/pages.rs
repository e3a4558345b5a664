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
pub struct Pages {
    pub(crate) pager: Pager,
}

impl Pages {
    pub fn new(range: KeyRange, landmarks: Landmarks) -> Self {
        Self { pager: Pager::new(range, VALUES, landmarks) }
    }

    /// True once the last key has been read.
    pub fn is_finished(&self) -> bool {
        self.pager.rest().is_none()
    }

    /// Moves the cursor past the response to `request`, and returns the range that it covers.
    pub fn advance(&mut self, request: &PageRequest, page: &[KeyValue]) -> KeyRange {
        self.pager.advance(request, summarize_page(page, page.len() == request.limit))
    }

    /// Makes the next page smaller. True if that is all that `failure` calls for.
    pub fn shrink_after(&mut self, failure: &Failure) -> bool {
        self.pager.shrink() && matches!(failure, Failure::TooLarge(_))
    }

    /// The next keys with their values; empty at the end. After a failure, the next call retries
    /// with a smaller page.
    pub async fn next<S: Standby>(&mut self, standby: &mut S) -> Result<Vec<KeyValue>, Failure> {
        while let Some(request) = self.pager.request() {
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

/// `has_more` means that the requested range may have further keys.
pub fn summarize_page(page: &[KeyValue], has_more: bool) -> PageSummary<'_> {
    PageSummary {
        keys: page.len(),
        bytes: page.iter().map(|kv| kv.key.len() + kv.value.len()).sum(),
        continues_after: page.last().filter(|_| has_more).map(|last| last.key.as_ref()),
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
