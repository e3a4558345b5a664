//! Reads pages for the tree walk, and combines the reads of pages that are close together in the
//! file.

use super::error::damaged;
use super::limits::PAGE_BYTES_MAX;
use super::page::{HEADER_BYTES, PageHeader};
use super::{BboltError, PageSource};

/// Reads pages through one buffer.
#[derive(Debug)]
pub(super) struct PageReader<'a, S: ?Sized> {
    pub(super) source: &'a S,
    page_bytes: u64,
    pub(super) high_water: u64,
    buffer: Vec<u8>,
    /// The id of the first buffered page, and the number of buffered pages.
    first: u64,
    count: u64,
}

impl<'a, S: PageSource + ?Sized> PageReader<'a, S> {
    pub(super) fn new(source: &'a S, page_bytes: u64, high_water: u64) -> Self {
        Self { source, page_bytes, high_water, buffer: Vec::new(), first: 0, count: 0 }
    }

    /// Reads the header of page `id`, which must exist. `ahead` lists the pages that will be read
    /// next, for read-ahead.
    pub(super) fn header(
        &mut self,
        id: u64,
        ahead: impl Iterator<Item = u64>,
    ) -> Result<PageHeader, BboltError> {
        if !self.is_buffered(id, 1) {
            let count = self.read_ahead_pages(id, ahead);
            self.load(id, count)?;
        }
        let header = PageHeader::parse(self.buffered(id, HEADER_BYTES), id)
            .map_err(|flaw| damaged(id, flaw))?;
        let overflow = header.overflow;
        let end = id.checked_add(u64::from(overflow));
        if end.is_none_or(|end| end >= self.high_water) {
            let flaw = format!("its {overflow} overflow pages extend past the end of the database");
            return Err(damaged(id, flaw));
        }
        let bytes = self.bytes_of(header);
        if bytes > PAGE_BYTES_MAX {
            let flaw = format!("it has {bytes} bytes, more than the limit of {PAGE_BYTES_MAX}");
            return Err(damaged(id, flaw));
        }
        Ok(header)
    }

    /// Returns page `id` with its overflow pages, and its offset in the file.
    pub(super) fn page(&mut self, id: u64, header: PageHeader) -> Result<(&[u8], u64), BboltError> {
        let count = u64::from(header.overflow) + 1;
        if !self.is_buffered(id, count) {
            self.load(id, count)?;
        }
        let bytes = usize::try_from(self.bytes_of(header)).unwrap_or(usize::MAX);
        Ok((self.buffered(id, bytes), id.saturating_mul(self.page_bytes)))
    }

    fn bytes_of(&self, header: PageHeader) -> u64 {
        (u64::from(header.overflow) + 1).saturating_mul(self.page_bytes)
    }

    fn is_buffered(&self, id: u64, count: u64) -> bool {
        id >= self.first && id.saturating_add(count) <= self.first.saturating_add(self.count)
    }

    /// Returns a page from the buffer, which must already contain it.
    fn buffered(&self, id: u64, bytes: usize) -> &[u8] {
        let start = id.saturating_sub(self.first) * self.page_bytes;
        let start = usize::try_from(start).unwrap_or(usize::MAX);
        let page = self.buffer.get(start..).unwrap_or_default();
        page.get(..bytes).unwrap_or(page)
    }

    /// The number of pages to read at once, starting at `id`.
    fn read_ahead_pages(&self, id: u64, ahead: impl Iterator<Item = u64>) -> u64 {
        let max = (RUN_BYTES_MAX / self.page_bytes).max(1);
        let gap_max = GAP_BYTES_MAX / self.page_bytes;
        let mut last = id;
        for next in ahead {
            let is_near = next > last && next - last <= gap_max + 1 && next - id < max;
            if !is_near {
                break;
            }
            last = next;
        }
        // If the last page has overflow pages, it is read again in full later.
        (last - id + 1).min(self.high_water.saturating_sub(id))
    }

    fn load(&mut self, id: u64, count: u64) -> Result<(), BboltError> {
        let bytes = usize::try_from(count.saturating_mul(self.page_bytes)).unwrap_or(usize::MAX);
        if self.buffer.capacity() > BUFFER_BYTES_KEPT && bytes <= BUFFER_BYTES_KEPT {
            self.buffer = Vec::new();
        }
        self.count = 0;
        self.buffer.resize(bytes, 0);
        let offset = id.saturating_mul(self.page_bytes);
        self.source.fill(&mut self.buffer, offset)?;
        self.first = id;
        self.count = count;
        Ok(())
    }
}

const RUN_BYTES_MAX: u64 = 1 << 20;
/// Reading across a gap this small is cheaper than a second read.
const GAP_BYTES_MAX: u64 = 64 << 10;
/// A buffer that grew beyond this for one large page is freed afterwards.
const BUFFER_BYTES_KEPT: usize = 16 << 20;
