//! The source of a log's bytes: a trait, and an implementation in memory. Pure.

use std::io::{self, Read};

use super::error::WalError;
use super::name::SegmentName;

/// One file, from its beginning.
#[derive(Debug)]
pub struct Segment<R> {
    pub reader: R,
    pub length: u64,
}

/// The files of a log. They are read twice, each from its beginning.
pub trait Segments {
    type Reader: Read;

    /// Their names, in any order.
    fn names(&self) -> Result<Vec<SegmentName>, WalError>;

    fn open(&self, name: SegmentName) -> io::Result<Segment<Self::Reader>>;

    /// Where they are, for messages.
    fn place(&self) -> String;
}

#[derive(Clone, Debug, Default)]
pub struct MemorySegments(pub Vec<(SegmentName, bytes::Bytes)>);

impl Segments for MemorySegments {
    type Reader = io::Cursor<bytes::Bytes>;

    fn names(&self) -> Result<Vec<SegmentName>, WalError> {
        Ok(self.0.iter().map(|(name, _)| *name).collect())
    }

    fn open(&self, name: SegmentName) -> io::Result<Segment<Self::Reader>> {
        let found = self.0.iter().find(|(other, _)| *other == name);
        let (_, bytes) = found.ok_or(io::ErrorKind::NotFound)?;
        Ok(Segment {
            length: u64::try_from(bytes.len()).map_err(io::Error::other)?,
            reader: io::Cursor::new(bytes.clone()),
        })
    }

    fn place(&self) -> String {
        "memory".to_owned()
    }
}

/// Initial capacity of a read buffer.
const FIRST_BYTES: u64 = 1 << 16;

/// The buffer grows as bytes arrive, so that a length field alone allocates little.
pub(super) fn read_up_to(reader: &mut impl Read, bytes: u64) -> io::Result<Vec<u8>> {
    let first = usize::try_from(bytes.min(FIRST_BYTES)).unwrap_or(0);
    let mut read = Vec::with_capacity(first);
    reader.by_ref().take(bytes).read_to_end(&mut read)?;
    Ok(read)
}
