//! Errors for a file that is unreadable or not a valid bbolt database.

use std::io;

use super::limits::{DEPTH_MAX, PAGE_BYTES_MAX};

#[derive(Debug, thiserror::Error)]
pub enum BboltError {
    #[error("read {bytes} bytes at byte {offset} of the database")]
    Read {
        offset: u64,
        bytes: usize,
        #[source]
        source: io::Error,
    },
    #[error("the file has {0} bytes and is no bbolt database")]
    TooShort(u64),
    #[error(
        "the database was written by an etcd on a big-endian machine, whose files are not \
         supported; take the snapshot from a member on another kind of machine"
    )]
    BigEndian,
    #[error("no valid meta page: the file is no bbolt database, or its first pages are damaged")]
    NoMeta,
    #[error("the meta page names {0}; the file is damaged")]
    Meta(&'static str),
    #[error("the file is cut short: it has {have} bytes and the database {need}; fetch it again")]
    Truncated { need: u64, have: u64 },
    #[error(
        "page {page}: {flaw}; the file is damaged, or was copied while an etcd was writing to it"
    )]
    Page { page: u64, flaw: PageCorruption },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PageCorruption {
    #[error("there is no such page")]
    NoSuchPage,
    #[error("it says that it is page {0}")]
    WrongId(u64),
    #[error("its flags are {0:#x}, neither branch nor leaf")]
    WrongKind(u16),
    #[error("it goes on over {0} more pages, past the end of the database")]
    OverflowOutOfFile(u32),
    #[error("it has {0} bytes, more than the {PAGE_BYTES_MAX} that are read")]
    TooLong(u64),
    #[error("it is reached twice")]
    ReachedTwice,
    #[error("its {0} elements do not fit in")]
    TooManyElements(u16),
    #[error("it is a branch without children")]
    NoChildren,
    #[error("it is a leaf beside branches or a branch beside leaves")]
    Uneven,
    #[error("it lies more than {DEPTH_MAX} levels deep")]
    TooDeep,
    #[error("its level has more than four billion pages")]
    TooWide,
    #[error("element {0} does not begin where the one before it ends")]
    ElementMisplaced(u16),
    #[error("element {0} ends past the page")]
    ElementOutOfPage(u16),
    /// Valid keys have 1 to 32768 bytes.
    #[error("the key of element {0} has {1} bytes")]
    KeyLength(u16, u32),
    #[error("the flags of element {0} are {1:#x}")]
    ElementFlags(u16, u32),
    #[error("the key of element {0} is not above the one before it")]
    KeyOrder(u16),
    #[error("the key of element {0} lies outside the range that the parent page names")]
    KeyOutOfRange(u16),
    #[error("the bucket in element {0} has {1} bytes")]
    BucketLength(u16, usize),
    #[error("element {0} is a bucket inside a bucket, which etcd never makes")]
    NestedBucket(u16),
    #[error("element {0} lies outside all buckets, which etcd never does")]
    NotInBucket(u16),
    #[error("the page inside an inline bucket is not one leaf")]
    InlinePage,
    #[error("an inline bucket has {0} bytes after its last element")]
    InlineRest(usize),
}

impl PageCorruption {
    pub(super) fn of(self, page: u64) -> BboltError {
        BboltError::Page { page, flaw: self }
    }
}
