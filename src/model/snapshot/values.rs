//! Reads the values of live keys from their offsets in a [`PageSource`], singly or in bulk, and
//! computes their digests. Pure.

use bytes::Bytes;

use super::bbolt::{self, PageSource};
use super::keys::{LiveKeys, ValueAt};
use crate::pipeline::resolve::{Digest, DigestKey};

pub fn value<S: PageSource + ?Sized>(source: &S, at: ValueAt) -> Result<Bytes, bbolt::BboltError> {
    let mut value = vec![0; as_size(at.bytes.into())];
    source.fill(&mut value, at.offset)?;
    Ok(value.into())
}

/// Reads many values in file order, which is fastest. Nearby values are read together, through a
/// buffer of 1 MiB or of the longest value.
#[derive(Debug)]
pub struct ValueReader<'a, S: ?Sized, T> {
    source: &'a S,
    wanted: Vec<(ValueAt, T)>,
    next: usize,
    buffer: Vec<u8>,
    buffer_at: u64,
}

impl<'a, S: PageSource + ?Sized, T: Copy> ValueReader<'a, S, T> {
    /// Each requested value has a tag, which is returned with the value.
    pub fn new(source: &'a S, mut wanted: Vec<(ValueAt, T)>) -> Self {
        wanted.sort_unstable_by_key(|(at, _)| *at);
        Self { source, wanted, next: 0, buffer: Vec::new(), buffer_at: 0 }
    }

    pub fn next_value(&mut self) -> Result<Option<(T, &[u8])>, bbolt::BboltError> {
        let Some(&(at, name)) = self.wanted.get(self.next) else {
            return Ok(None);
        };
        if self.buffered(at).is_none() {
            let end = self.run_end(at);
            self.buffer.resize(as_size(end - at.offset), 0);
            self.buffer_at = at.offset;
            self.source.fill(&mut self.buffer, at.offset)?;
        }
        self.next += 1;
        Ok(Some((name, self.buffered(at).unwrap_or_default())))
    }

    /// Returns a value from the buffer; None if it is not buffered.
    fn buffered(&self, at: ValueAt) -> Option<&[u8]> {
        let start = as_size(at.offset.checked_sub(self.buffer_at)?);
        let end = start.checked_add(as_size(at.bytes.into()))?;
        self.buffer.get(start..end)
    }

    /// The end offset of the run of nearby values that is read together with `first`.
    fn run_end(&self, first: ValueAt) -> u64 {
        let mut end = end_of(first);
        for (at, _) in self.wanted.iter().skip(self.next + 1) {
            let is_near = at.offset <= end.saturating_add(GAP_BYTES_MAX)
                && end_of(*at) - first.offset <= RUN_BYTES_MAX;
            if !is_near {
                break;
            }
            end = end.max(end_of(*at));
        }
        end
    }
}

/// Returns the digest of every key's value, in key order.
pub fn digests<S: PageSource + ?Sized>(
    source: &S,
    keys: &LiveKeys,
    key: &DigestKey,
) -> Result<Vec<Digest>, bbolt::BboltError> {
    let wanted = keys.iter().map(|key| key.value).zip(0_usize..).collect();
    let mut values = ValueReader::new(source, wanted);
    let mut digests = vec![Digest::from_bytes([0; 16]); keys.len()];
    while let Some((place, value)) = values.next_value()? {
        digests[place] = key.digest(value);
    }
    Ok(digests)
}

fn end_of(at: ValueAt) -> u64 {
    at.offset.saturating_add(at.bytes.into())
}

/// Saturates if `usize` is too small, in which case reading the value fails.
fn as_size(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

const RUN_BYTES_MAX: u64 = 1 << 20;
/// Reading across a gap this small is cheaper than a second read.
const GAP_BYTES_MAX: u64 = 64 << 10;
