//! Parses one branch or leaf page: its header, and its elements, each validated before it is
//! returned.

use super::{u32_at, u64_at};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PageKind {
    Branch,
    Leaf,
}

/// The first 16 bytes of a page.
#[derive(Clone, Copy, Debug)]
pub(super) struct PageHeader {
    pub(super) kind: PageKind,
    pub(super) count: u16,
    /// The number of overflow pages that follow this page.
    pub(super) overflow: u32,
}

impl PageHeader {
    /// Parses the header at the start of `page`, and checks that it belongs to page `id`.
    pub(super) fn parse(page: &[u8], id: u64) -> Result<Self, String> {
        // These reads cannot fail, because no page is shorter than its header.
        let missing = "the page does not exist";
        let own = u64_at(page, 0).ok_or(missing)?;
        let flags_and_count = u32_at(page, 8).ok_or(missing)?.to_le_bytes();
        let overflow = u32_at(page, 12).ok_or(missing)?;
        if own != id {
            return Err(format!("its header has page id {own}"));
        }
        let [flag_low, flag_high, count_low, count_high] = flags_and_count;
        let count = u16::from_le_bytes([count_low, count_high]);
        let kind = match u16::from_le_bytes([flag_low, flag_high]) {
            BRANCH => PageKind::Branch,
            LEAF => PageKind::Leaf,
            other => return Err(format!("its flags are {other:#x}, neither branch nor leaf")),
        };
        if kind == PageKind::Branch && count == 0 {
            return Err("it is a branch without children".to_owned());
        }
        Ok(Self { kind, count, overflow })
    }
}

/// The range of keys that a page may contain: `lower <= key < upper`.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Bounds<'a> {
    pub(super) lower: Option<&'a [u8]>,
    pub(super) upper: Option<&'a [u8]>,
}

/// An element of a page.
#[derive(Clone, Copy, Debug)]
pub(super) struct PageItem<'a> {
    pub(super) index: u16,
    pub(super) key: &'a [u8],
    /// Empty in a branch.
    pub(super) value: &'a [u8],
    /// Offset of the value within the page.
    pub(super) value_at: usize,
    /// The value describes a bucket.
    pub(super) is_bucket: bool,
    /// The child's page id in a branch; 0 in a leaf.
    pub(super) child: u64,
}

/// The elements of a page, in order.
#[derive(Debug)]
pub(super) struct PageItems<'a> {
    page: &'a [u8],
    header: PageHeader,
    next: u16,
    /// The offset at which the next element's key must start. Elements must be contiguous, so that
    /// no byte of a page is returned twice.
    data: usize,
    last_key: Option<&'a [u8]>,
    bounds: Bounds<'a>,
}

impl<'a> PageItems<'a> {
    /// `page` must be the complete page, including its overflow pages.
    pub(super) fn of(
        page: &'a [u8],
        header: PageHeader,
        bounds: Bounds<'a>,
    ) -> Result<Self, String> {
        let data = HEADER_BYTES + ELEMENT_BYTES * usize::from(header.count);
        if data > page.len() || header.count > COUNT_MAX {
            return Err(format!("its {} elements do not fit in the page", header.count));
        }
        Ok(Self { page, header, next: 0, data, last_key: None, bounds })
    }

    pub(super) fn next(&mut self) -> Result<Option<PageItem<'a>>, String> {
        let index = self.next;
        if index == self.header.count {
            return Ok(None);
        }
        self.next += 1;
        let at = HEADER_BYTES + ELEMENT_BYTES * usize::from(index);
        let number = |offset| u32_at(self.page, at + offset).unwrap_or(0);
        let [flags, pos, key_bytes, value_bytes] = match self.header.kind {
            PageKind::Branch => [0, number(0), number(4), 0],
            PageKind::Leaf => [number(0), number(4), number(8), number(12)],
        };
        if flags & !BUCKET != 0 {
            return Err(format!("the flags of element {index} are {flags:#x}"));
        }
        if !(1..=KEY_BYTES_MAX).contains(&key_bytes) {
            return Err(format!("the key of element {index} has {key_bytes} bytes"));
        }
        if at.checked_add(pos as usize) != Some(self.data) {
            return Err(format!("element {index} does not start where the previous element ends"));
        }
        let rest = self.page.get(self.data..).unwrap_or_default();
        let parts = rest.split_at_checked(key_bytes as usize);
        let parts = parts.and_then(|(key, rest)| Some((key, rest.get(..value_bytes as usize)?)));
        let (key, value) = parts.ok_or_else(|| format!("element {index} ends past the page"))?;
        self.check_order(index, key)?;
        let value_at = self.data + key.len();
        self.data = value_at + value.len();
        Ok(Some(PageItem {
            index,
            key,
            value,
            value_at,
            is_bucket: flags == BUCKET,
            child: match self.header.kind {
                PageKind::Branch => u64_at(self.page, at + 8).unwrap_or(0),
                PageKind::Leaf => 0,
            },
        }))
    }

    /// How many bytes follow the last element that was read.
    pub(super) fn rest(&self) -> usize {
        self.page.len() - self.data
    }

    fn check_order(&mut self, index: u16, key: &'a [u8]) -> Result<(), String> {
        let last = self.last_key.replace(key);
        if last.is_some_and(|last| last >= key) {
            return Err(format!("the key of element {index} is not greater than the previous key"));
        }
        let is_below = last.is_none() && self.bounds.lower.is_some_and(|lower| key < lower);
        if is_below || self.bounds.upper.is_some_and(|upper| key >= upper) {
            return Err(format!("the key of element {index} is outside the parent page's range"));
        }
        Ok(())
    }
}

pub(super) const HEADER_BYTES: usize = 16;
pub(super) const ELEMENT_BYTES: usize = 16;
pub(super) const BRANCH: u16 = 1;
pub(super) const LEAF: u16 = 2;
pub(super) const BUCKET: u32 = 1;
pub(super) const KEY_BYTES_MAX: u32 = 32_768;
/// bbolt refuses to write more.
const COUNT_MAX: u16 = u16::MAX - 1;
