//! Errors for a file that is unreadable or not a valid bbolt database.

use std::io;

use etcd_syncer_base::text::{Message, ToMessage, message};

use super::limits::{DEPTH_MAX, PAGE_BYTES_MAX};

#[derive(Debug, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum BboltError {
    Read { offset: u64, bytes: usize, why: io::Error },
    TooShort(u64),
    BigEndian,
    NoMeta,
    Meta(&'static str),
    Truncated { need: u64, have: u64 },
    Page { page: u64, flaw: PageCorruption },
}

impl ToMessage for BboltError {
    fn to_message(&self) -> Message {
        match self {
            Self::Read { offset, bytes, why } => {
                message!["cannot read {bytes} bytes at offset {offset} of the database: {why}"]
            }
            Self::TooShort(bytes) => {
                message!["the file has only {bytes} bytes and is not a bbolt database"]
            }
            Self::BigEndian => message![
                "the database was written on a big-endian machine, which is not supported",
                hint = "take the snapshot from a member on a little-endian machine"
            ],
            Self::NoMeta => message![
                "no valid meta page: the file is not a bbolt database, or its first pages are \
                 damaged"
            ],
            Self::Meta(what) => message!["the file is damaged: its meta page specifies {what}"],
            Self::Truncated { need, have } => message![
                "the file is truncated: it has {have} bytes, but the database needs {need}",
                hint = "download it again"
            ],
            Self::Page { page, flaw } => message![
                "page {page}: {flaw}; the file is damaged, or was copied while etcd was writing to \
                 it"
            ],
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PageCorruption {
    #[error("the page does not exist")]
    NoSuchPage,
    #[error("its header has page id {0}")]
    WrongId(u64),
    #[error("its flags are {0:#x}, neither branch nor leaf")]
    WrongKind(u16),
    #[error("its {0} overflow pages extend past the end of the database")]
    OverflowOutOfFile(u32),
    #[error("it has {0} bytes, more than the limit of {PAGE_BYTES_MAX}")]
    TooLong(u64),
    #[error("it is referenced twice")]
    ReachedTwice,
    #[error("its {0} elements do not fit in the page")]
    TooManyElements(u16),
    #[error("it is a branch without children")]
    NoChildren,
    #[error("its level mixes leaf and branch pages")]
    Uneven,
    #[error("it is more than {DEPTH_MAX} levels deep")]
    TooDeep,
    #[error("its level has more than four billion pages")]
    TooWide,
    #[error("element {0} does not start where the previous element ends")]
    ElementMisplaced(u16),
    #[error("element {0} ends past the page")]
    ElementOutOfPage(u16),
    /// Valid keys have 1 to 32768 bytes.
    #[error("the key of element {0} has {1} bytes")]
    KeyLength(u16, u32),
    #[error("the flags of element {0} are {1:#x}")]
    ElementFlags(u16, u32),
    #[error("the key of element {0} is not greater than the previous key")]
    KeyOrder(u16),
    #[error("the key of element {0} is outside the parent page's range")]
    KeyOutOfRange(u16),
    #[error("the bucket in element {0} has {1} bytes")]
    BucketLength(u16, usize),
    #[error("element {0} is a nested bucket, which etcd never creates")]
    NestedBucket(u16),
    #[error("element {0} is outside any bucket, which etcd never writes")]
    NotInBucket(u16),
    #[error("the page of an inline bucket is not a single leaf")]
    InlinePage,
    #[error("an inline bucket has {0} bytes after its last element")]
    InlineRest(usize),
}

impl PageCorruption {
    pub(super) fn of(self, page: u64) -> BboltError {
        BboltError::Page { page, flaw: self }
    }
}
