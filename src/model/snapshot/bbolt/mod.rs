//! Reads the buckets, keys and values of a file in the format of bbolt, etcd's storage engine,
//! through a [`PageSource`]. [`BboltWriter`] creates a new file. The directory contains the meta
//! page and page formats, a buffered page reader, the tree walk and the writer.
//!
//! ```text
//! meta page --root page--> root bucket --name--> bucket --branch pages--> leaf pages --> elements
//! ```
//!
//! - Only pages reachable from the meta page are read. The freelist is ignored: etcd on Linux does
//!   not store it. Free pages contain stale data, so the file is never scanned.
//! - Every page and element is validated before use, and no page is visited twice in one pass. Work
//!   is therefore bounded by the file size. Memory is bounded by the largest logical page
//!   ([`PAGE_BYTES_MAX`]), one bit per page, and the index of one tree level: about 40 bytes per
//!   leaf page, or 1 % of the file.
//! - A tree is walked level by level, without recursion. Leaves are visited in key order or in file
//!   order; the latter reads a large file sequentially.
//! - Not supported: modifying a file, free pages, nested buckets (etcd has none, so they are
//!   rejected), and files from big-endian machines.
//!
//! # Source
//! bbolt `internal/common/{page,meta,bucket,inode}.go`, `db.go`, `tx_check.go`, 1.3 to 1.5.

mod error;
mod limits;
mod meta;
mod page;
mod reader;
mod tree;
mod visited;
mod writer;

use std::io;

pub use error::BboltError;
pub use limits::PAGE_BYTES_MAX;
pub use meta::{Meta, has_magic};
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
        read.map_err(|why| BboltError::Read { offset, bytes, why })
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

/// Reads a little-endian number. bbolt uses the byte order of the machine that writes the file.
fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    let bytes = bytes.get(at..)?.first_chunk()?;
    Some(u32::from_le_bytes(*bytes))
}

fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    let bytes = bytes.get(at..)?.first_chunk()?;
    Some(u64::from_le_bytes(*bytes))
}
