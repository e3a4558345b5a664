//! The trait through which the WAL reader gets its files. Pure.

use std::io::{self, Read};

use super::error::WalError;
use super::segment_name::SegmentName;

/// An open WAL file, positioned at its start.
#[derive(Debug)]
pub struct Segment<R> {
    pub reader: R,
    pub length: u64,
}

/// The files of a log. Each is opened once per pass and read sequentially.
pub trait Segments {
    type Reader: Read;

    /// The file names, in any order.
    fn names(&self) -> Result<Vec<SegmentName>, WalError>;

    fn open(&self, name: SegmentName) -> io::Result<Segment<Self::Reader>>;

    /// The location of the files, for error messages.
    fn location(&self) -> String;
}

/// Initial capacity of a read buffer.
const FIRST_BYTES: u64 = 1 << 16;

/// Reads `bytes` bytes, or fewer at the end of the input. The buffer grows as data arrives, so that
/// a corrupt length field cannot cause a large allocation.
pub(super) fn read_up_to(reader: &mut impl Read, bytes: u64) -> io::Result<Vec<u8>> {
    let first = usize::try_from(bytes.min(FIRST_BYTES)).unwrap_or(0);
    let mut read = Vec::with_capacity(first);
    reader.by_ref().take(bytes).read_to_end(&mut read)?;
    Ok(read)
}
