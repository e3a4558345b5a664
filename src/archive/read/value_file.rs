//! The values of a past state, found by their digests in one temporary file: the base, followed by
//! the values of later entries. The file is rewritten once most of it is unused, so that its size
//! depends on the database, and not on the length of the log. IO.

use std::collections::{HashMap, HashSet};
use std::io::{self, BufWriter, Write as _};
use std::os::unix::fs::FileExt as _;

use bytes::Bytes;
use etcd_syncer_model::pipeline::resolve::{Digest, DigestKey};
use etcd_syncer_model::snapshot::bbolt::PageSource;
use etcd_syncer_model::snapshot::{ValueAt, ValueReader};
use itertools::Itertools as _;

use crate::scratch::{Scratch, ScratchFile};

/// A small database is not rewritten after every few entries.
const SLACK_BYTES: u64 = 64 << 20;
const SLACK_VALUES: usize = 1000;
const READ_BYTES_MAX: usize = 8 << 20;
const READ_VALUES_MAX: usize = 100_000;

pub(super) struct ValueFile {
    places: HashMap<Digest, ValueAt>,
    /// The values that stay readable after their keys have changed.
    pinned: HashSet<Digest>,
    file: BufWriter<ScratchFile>,
    bytes: u64,
    /// Beyond this size, most of the file may be unused.
    bytes_max: u64,
    scratch: Scratch,
}

impl ValueFile {
    pub(super) fn new(
        file: BufWriter<ScratchFile>,
        bytes: u64,
        places: HashMap<Digest, ValueAt>,
        scratch: Scratch,
    ) -> Self {
        Self {
            places,
            pinned: HashSet::new(),
            file,
            bytes,
            bytes_max: 2 * bytes + SLACK_BYTES,
            scratch,
        }
    }

    pub(super) fn insert(&mut self, digest: Digest, value: &[u8]) -> io::Result<()> {
        let place = ValueAt {
            offset: self.bytes,
            bytes: u32::try_from(value.len()).map_err(io::Error::other)?,
        };
        self.file.write_all(value)?;
        self.bytes += u64::from(place.bytes);
        self.places.insert(digest, place);
        Ok(())
    }

    /// Adds a value that the file already contains.
    pub(super) fn locate(&mut self, digest: Digest, place: ValueAt) {
        self.places.insert(digest, place);
    }

    pub(super) fn forget_all(&mut self) {
        // Clearing a table takes time in proportion to its capacity.
        self.places = HashMap::new();
    }

    pub(super) fn pin(&mut self, digest: Digest) {
        self.pinned.insert(digest);
    }

    /// Discards the values that are neither `live` nor pinned, if there may be many of them.
    pub(super) fn discard_unused(
        &mut self,
        live: impl ExactSizeIterator<Item = Digest>,
    ) -> io::Result<()> {
        let is_large = self.bytes > self.bytes_max;
        if is_large || self.places.len() > 2 * (live.len() + self.pinned.len()) + SLACK_VALUES {
            self.forget_all_but(live);
        }
        if is_large {
            let used: u64 = self.places.values().map(|at| u64::from(at.bytes)).sum();
            if used <= self.bytes / 2 {
                self.rewrite()?;
            }
            self.bytes_max = 2 * used + SLACK_BYTES;
        }
        Ok(())
    }

    /// Frees the space of all values that are not pinned.
    pub(super) fn keep_only_pinned(&mut self) -> io::Result<()> {
        self.forget_all_but(std::iter::empty());
        self.rewrite()
    }

    /// Copies the pinned values of another state.
    pub(super) fn copy_pinned(&mut self, other: &Self) -> io::Result<()> {
        for digest in &other.pinned {
            if self.pinned.insert(*digest) {
                self.insert(*digest, &other.read_unchecked(*digest)?)?;
            }
        }
        Ok(())
    }

    fn forget_all_but(&mut self, live: impl Iterator<Item = Digest>) {
        let kept = live
            .chain(self.pinned.iter().copied())
            .filter_map(|digest| Some((digest, *self.places.get(&digest)?)))
            .collect_vec();
        // Unlike `retain`, this leaves no tombstones, which would make the table grow.
        self.places.clear();
        self.places.extend(kept);
    }

    /// Uses a new file, because the base may still be read through another handle.
    fn rewrite(&mut self) -> io::Result<()> {
        let places = HashMap::with_capacity(self.places.len());
        let mut rewritten = Self::new(self.scratch.create()?, 0, places, self.scratch.clone());
        let in_order = self.places.iter().sorted_by_key(|(_, place)| place.offset);
        for (digest, _) in in_order {
            rewritten.insert(*digest, &self.read_unchecked(*digest)?)?;
        }
        self.places = rewritten.places;
        self.file = rewritten.file;
        self.bytes = rewritten.bytes;
        Ok(())
    }

    pub(super) fn read(&self, digest: Digest, digest_key: &DigestKey) -> io::Result<Bytes> {
        let value = self.read_unchecked(digest)?;
        let is_intact = digest_key.digest(&value) == digest;
        is_intact.then(|| value.into()).ok_or_else(lost)
    }

    fn read_unchecked(&self, digest: Digest) -> io::Result<Vec<u8>> {
        let ValueAt { offset, bytes } = *self.places.get(&digest).ok_or_else(lost)?;
        let mut value = vec![0; bytes as usize];
        self.read_exact_at(&mut value, offset)?;
        Ok(value)
    }

    /// Like [`Self::read`] for each digest, but in the file's order, which is faster. Takes only
    /// as many digests as one read may have.
    pub(super) fn read_many(
        &self,
        digests: impl Iterator<Item = Digest>,
        digest_key: &DigestKey,
    ) -> io::Result<Vec<Bytes>> {
        let mut wanted = Vec::new();
        let mut ends = vec![0];
        let mut bytes = 0;
        for digest in digests {
            let place = *self.places.get(&digest).ok_or_else(lost)?;
            wanted.push((place, (bytes, digest)));
            bytes += place.bytes as usize;
            ends.push(bytes);
            if bytes >= READ_BYTES_MAX || wanted.len() >= READ_VALUES_MAX {
                break;
            }
        }
        let mut all = vec![0; bytes];
        let mut values = ValueReader::new(self, wanted);
        while let Some(((start, digest), value)) = values.next_value().map_err(io::Error::other)? {
            if digest_key.digest(value) != digest {
                return Err(lost());
            }
            all[start..start + value.len()].copy_from_slice(value);
        }
        let all = Bytes::from(all);
        Ok(ends.into_iter().tuple_windows().map(|(start, end)| all.slice(start..end)).collect())
    }
}

impl PageSource for ValueFile {
    fn size(&self) -> u64 {
        self.bytes
    }

    /// The last bytes may still be in the writer's buffer.
    fn read_exact_at(&self, into: &mut [u8], offset: u64) -> io::Result<()> {
        let buffer = self.file.buffer();
        let flushed = self.bytes - buffer.len() as u64;
        let in_file = usize::try_from(flushed.saturating_sub(offset)).unwrap_or(usize::MAX);
        let (from_file, from_buffer) = into.split_at_mut(in_file.min(into.len()));
        self.file.get_ref().0.read_exact_at(from_file, offset)?;
        PageSource::read_exact_at(buffer, from_buffer, offset.saturating_sub(flushed))
    }
}

fn lost() -> io::Error {
    io::Error::other("a value is missing or damaged")
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALUE_BYTES: usize = 100_000;

    fn value(version: usize) -> Vec<u8> {
        let mut value = vec![0; VALUE_BYTES];
        value[..size_of::<usize>()].copy_from_slice(&version.to_be_bytes());
        value
    }

    fn empty_file() -> ValueFile {
        let scratch = Scratch::of_command();
        ValueFile::new(scratch.create().unwrap(), 0, HashMap::new(), scratch)
    }

    fn size_on_disk(values: &ValueFile) -> u64 {
        values.file.get_ref().0.metadata().unwrap().len()
    }

    #[test]
    fn a_log_of_a_hundred_times_the_database_does_not_grow_the_file() {
        const KEYS: usize = 20;
        const PINNED_VERSION: usize = 7;
        let key = DigestKey::new(&[1; 32]);
        let mut values = empty_file();
        let mut live = [key.digest(&value(0)); KEYS];
        let bytes_max = ((2 * (KEYS + 1) + 1) * VALUE_BYTES) as u64 + SLACK_BYTES;
        for version in 0..100 * KEYS {
            let value = value(version);
            let digest = key.digest(&value);
            live[version % KEYS] = digest;
            values.insert(digest, &value).unwrap();
            if version == PINNED_VERSION {
                values.pin(digest);
            }
            values.discard_unused(live.iter().copied()).unwrap();
            assert!(size_on_disk(&values) <= bytes_max, "{version}");
        }
        let read = |values: &ValueFile, version| values.read(key.digest(&value(version)), &key);
        for version in (99 * KEYS..100 * KEYS).chain([PINNED_VERSION]) {
            assert_eq!(read(&values, version).unwrap(), value(version));
        }

        values.keep_only_pinned().unwrap();
        assert_eq!(values.bytes, VALUE_BYTES as u64);
        let mut other = empty_file();
        other.copy_pinned(&values).unwrap();
        assert_eq!(read(&other, PINNED_VERSION).unwrap(), value(PINNED_VERSION));
    }
}
