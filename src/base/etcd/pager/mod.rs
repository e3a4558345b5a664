//! Plans the requests that read a large key range in pages. The caller sends them. Pure.
//!
//! etcd counts every key up to the end of the requested range, whatever the limit. Always
//! requesting the next page of the whole remaining range therefore takes the server quadratic time.
//! The pager ends each request only a few pages ahead of the cursor: at a key that the caller
//! knows, or else at an estimate, which the first pages do not have.
//!
//! # The estimate
//! Keys are treated as fractions in base 256. A request extends as far ahead of the cursor as the
//! last four pages extended behind it, so nothing is assumed about the alphabet or the prefixes.
//! After a short page, the next request looks back four times as far, and so on until the history
//! is exhausted and the end of the range is used. A range of up to four pages thus takes no extra
//! request.
//!
//! The estimate affects only the cost: the cursor never skips keys that no response has covered.

mod bounded_range;
mod landmarks;
#[cfg(test)]
mod tests;

use bytes::Bytes;

pub use self::bounded_range::BoundedRange;
pub use self::landmarks::Landmarks;
use super::range::KeyRange;

/// How many pages a request should span, and the factor by which that grows after a short page.
const WINDOW_PAGES: usize = 4;
/// The factor by which the limit may grow after a page, and by which it shrinks after a failure.
const LIMIT_STEP: usize = 8;
const LIMIT_MAX: usize = 10_000;
/// How many bytes an estimated end keeps after the prefix that it shares with the cursor.
const END_PRECISION: usize = 8;
/// A longer end is not used: it could push a request over the server's size limit.
const END_BYTES_MAX: usize = 16 << 10;

/// How many keys to request at a time.
#[derive(Clone, Copy, Debug)]
pub enum PageSize {
    Keys(usize),
    /// As many keys as fit into `target` bytes, judging by the previous page.
    Bytes {
        target: usize,
        first_limit: usize,
    },
}

impl PageSize {
    /// Pages of about 1 MiB; a client accepts 4 MiB by default.
    pub const fn adaptive(first_limit: usize) -> Self {
        Self::Bytes { target: 1 << 20, first_limit }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PageRequest {
    pub range: BoundedRange,
    pub limit: usize,
}

impl PageRequest {
    /// The limit in the type of etcd's API.
    pub fn api_limit(&self) -> i64 {
        i64::try_from(self.limit).unwrap_or(i64::MAX)
    }
}

/// The parts of a response that the pager uses.
#[derive(Clone, Copy, Debug)]
pub struct PageSummary<'a> {
    pub keys: usize,
    /// Only used with [`PageSize::Bytes`].
    pub bytes: usize,
    /// The last key, if the requested range may have more.
    pub continues_after: Option<&'a [u8]>,
}

impl<'a> PageSummary<'a> {
    /// Summarizes a keys-only response without a `more` flag. More keys may follow a full page.
    pub fn of_keys<T>(request: &PageRequest, page: &'a [(Bytes, T)]) -> Self {
        let last = page.last().filter(|_| page.len() == request.limit);
        Self {
            keys: page.len(),
            bytes: page.iter().map(|(key, _)| key.len()).sum(),
            continues_after: last.map(|(key, _)| key.as_ref()),
        }
    }
}

/// A past position of the cursor.
#[derive(Clone, Debug)]
struct CursorMark {
    keys_read: usize,
    cursor: Bytes,
}

/// The progress of reading one range.
#[derive(Clone, Debug)]
pub struct Pager {
    range: KeyRange,
    rest: Option<KeyRange>,
    size: PageSize,
    limit: usize,
    /// How many pages the next request should span.
    window_pages: usize,
    keys_read: usize,
    /// Oldest first. Their spacing grows with their age, so their number is logarithmic.
    marks: Vec<CursorMark>,
    /// See [`Self::end_next_page`].
    known_end: Option<Bytes>,
    landmarks: Landmarks,
}

impl Pager {
    pub fn new(range: KeyRange, size: PageSize, landmarks: Landmarks) -> Self {
        let (PageSize::Keys(limit) | PageSize::Bytes { first_limit: limit, .. }) = size;
        Self {
            rest: Some(range.clone()),
            range,
            size,
            // etcd treats 0 as no limit.
            limit: limit.max(1),
            window_pages: WINDOW_PAGES,
            keys_read: 0,
            marks: Vec::new(),
            known_end: None,
            landmarks,
        }
    }

    /// The unread part of the range; None at the end.
    pub fn rest(&self) -> Option<&KeyRange> {
        self.rest.as_ref()
    }

    /// Replaces the estimate for the next request, if the caller knows which keys to expect.
    /// `key_after` gets the unread range and the limit, and returns the first key after the page.
    pub fn end_next_page(&mut self, key_after: impl FnOnce(&KeyRange, usize) -> Option<Bytes>) {
        let rest = self.rest.as_ref();
        self.known_end = rest.and_then(|rest| key_after(rest, self.limit));
    }

    /// The next request; None at the end. Its response may be empty although more keys follow.
    pub fn request(&self) -> Option<PageRequest> {
        let rest = self.rest.as_ref()?;
        let known = self.known_end.clone();
        let known = known.and_then(|end| KeyRange::between(rest.start().clone(), end));
        let known = known.or_else(|| self.landmarks.head(rest, self.limit));
        let window = known.or_else(|| self.window(rest.start()));
        let window = window.and_then(|window| window.intersection(rest));
        Some(PageRequest {
            range: BoundedRange(window.unwrap_or_else(|| rest.clone())),
            limit: self.limit,
        })
    }

    /// Moves the cursor past the response to `request`. Returns the range whose keys are all in
    /// that response.
    pub fn advance(&mut self, request: &PageRequest, page: PageSummary<'_>) -> KeyRange {
        // Copy the key, so that no mark keeps a response's buffer alive.
        let last = page.continues_after.map(Bytes::copy_from_slice);
        let (covered, _) = request.range.split_after(last.as_ref());
        self.known_end = None;
        self.rest = covered.end().and_then(|end| self.rest_from(end));
        self.window_pages = match last {
            Some(_) => WINDOW_PAGES,
            None => self.window_pages.saturating_mul(WINDOW_PAGES),
        };
        if page.keys > 0 {
            self.keys_read += page.keys;
            self.add_mark();
            if let PageSize::Bytes { target, .. } = self.size {
                let fitting = target / (page.bytes / page.keys + 1);
                let most = self.limit.max(page.keys * LIMIT_STEP).min(LIMIT_MAX);
                self.limit = fitting.clamp(1, most);
            }
        }
        covered
    }

    /// Lowers the limit after a failure. False if the limit was already one key.
    pub fn shrink(&mut self) -> bool {
        let before = self.limit;
        self.limit = (before / LIMIT_STEP).max(1);
        self.limit < before
    }

    /// Continues at `key`, which may be before or after the cursor.
    pub fn seek(&mut self, key: &[u8]) {
        let key = Bytes::copy_from_slice(key);
        if self.rest.as_ref().is_none_or(|rest| key < rest.start()) {
            self.window_pages = WINDOW_PAGES;
        }
        for mark in self.marks.iter_mut().filter(|mark| mark.cursor > key) {
            mark.cursor = key.clone();
        }
        self.rest = self.rest_from(&key);
    }

    fn rest_from(&self, key: &Bytes) -> Option<KeyRange> {
        self.range.intersection(&KeyRange::from(key.clone()))
    }

    /// The range that probably contains the next `window_pages` pages; None without an estimate.
    fn window(&self, cursor: &Bytes) -> Option<KeyRange> {
        let wanted = self.limit.saturating_mul(self.window_pages);
        let since = self.keys_read.checked_sub(wanted)?;
        let mark = self.marks.iter().rfind(|mark| mark.keys_read <= since)?;
        KeyRange::between(cursor.clone(), extrapolate(&mark.cursor, cursor)?)
    }

    fn add_mark(&mut self) {
        let Some(rest) = &self.rest else {
            return;
        };
        self.marks.push(CursorMark { keys_read: self.keys_read, cursor: rest.start().clone() });
        // Drops a mark whose neighbours are within a quarter of their age of each other.
        let redundant = self.marks.windows(3).position(|three| {
            let older = three[0].keys_read;
            let newer = three[2].keys_read;
            newer - older <= (self.keys_read - newer) / 4
        });
        if let Some(before) = redundant {
            self.marks.remove(before + 1);
        }
    }
}

/// `to + (to - from)` for `from <= to`, rounded down. None if that is too long or beyond all keys.
fn extrapolate(from: &[u8], to: &[u8]) -> Option<Bytes> {
    let digit = |key: &[u8], at: usize| i16::from(key.get(at).copied().unwrap_or(0));
    let mut end = vec![0; from.len().max(to.len())];
    let mut carry = 0;
    for (at, byte) in end.iter_mut().enumerate().rev() {
        let sum = 2 * digit(to, at) - digit(from, at) + carry;
        [*byte, _] = sum.to_le_bytes();
        carry = sum.div_euclid(256);
    }
    let shared = end.iter().zip(to).take_while(|(a, b)| a == b).count();
    end.truncate(shared + END_PRECISION);
    (carry == 0 && end.len() <= END_BYTES_MAX).then(|| end.into())
}
