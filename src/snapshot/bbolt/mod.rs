//! Reads a bbolt database file: its buckets, and in each the keys with their values. Pure over a
//! [`PageSource`]. [`BboltWriter`] makes a new one.
//!
//! ```text
//! meta page --root page--> root bucket --name--> bucket --branch pages--> leaf pages --> elements
//! ```
//!
//! - Only pages reachable from the meta page are read. The freelist is ignored: etcd on Linux does
//!   not store it. Free pages hold stale content, so the file is never scanned.
//! - Every page and element is checked before use, and no page is visited twice in one pass. So
//!   work is bounded by the file size, and memory by the largest logical page ([`PAGE_BYTES_MAX`]),
//!   one bit per page, and the index of one tree level: about 40 bytes per leaf page, 1 % of the
//!   file.
//! - A tree is walked level by level, without recursion. Leaves are visited in key order or in file
//!   order; the latter reads a large file sequentially.
//! - Deliberately absent: changes to a file, free pages, buckets inside buckets (etcd has none, so
//!   they are refused), files of big-endian machines.
//!
//! # Source
//! bbolt `internal/common/{page,meta,bucket,inode}.go`, `db.go`, `tx_check.go`, 1.3 to 1.5.

mod error;
mod meta;
mod page;
mod reader;
mod tree;
mod visited;
mod writer;

use std::io;

pub use error::{BboltError, PageFlaw};
pub use meta::Meta;
pub use reader::PAGE_BYTES_MAX;
pub use tree::{Bucket, Database, Element, NamedBucket, Order, Walker};
pub use writer::{BboltWriter, BucketWriter};

/// Random access to the bytes of a file.
pub trait PageSource {
    fn size(&self) -> u64;

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;

    /// Like `read_exact_at`, with the position in the error.
    fn fill(&self, buffer: &mut [u8], offset: u64) -> Result<(), BboltError> {
        let bytes = buffer.len();
        let read = self.read_exact_at(buffer, offset);
        read.map_err(|source| BboltError::Read {
            offset,
            bytes,
            source,
        })
    }
}

impl<S: PageSource + ?Sized> PageSource for &S {
    fn size(&self) -> u64 {
        (**self).size()
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        (**self).read_exact_at(buffer, offset)
    }
}

impl PageSource for [u8] {
    fn size(&self) -> u64 {
        self.len() as u64
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let start = usize::try_from(offset).unwrap_or(usize::MAX);
        let end = start.saturating_add(buffer.len());
        let bytes = self.get(start..end).ok_or(io::ErrorKind::UnexpectedEof)?;
        buffer.copy_from_slice(bytes);
        Ok(())
    }
}

/// The four bytes at `at`, as bbolt on a little-endian machine writes a number.
fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    let bytes = bytes.get(at..)?.first_chunk()?;
    Some(u32::from_le_bytes(*bytes))
}

fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    let bytes = bytes.get(at..)?.first_chunk()?;
    Some(u64::from_le_bytes(*bytes))
}
