//! The values of a past state, found by their digests in one temporary file: the base, followed by
//! the values of later entries. IO.

use std::collections::HashMap;
use std::io::{self, BufWriter, Write as _};
use std::os::unix::fs::FileExt as _;

use bytes::Bytes;
use etcd_syncer_model::pipeline::resolve::{Change, Digest, DigestKey, PrimaryState, Value};
use etcd_syncer_model::snapshot::ValueAt;
use etcd_syncer_model::snapshot::bbolt::PageSource;
use itertools::Itertools as _;

use crate::scratch::ScratchFile;

pub(super) struct ValueFile {
    places: HashMap<Digest, ValueAt>,
    file: BufWriter<ScratchFile>,
    bytes: u64,
    /// Added to each offset that is handed out, so that a place identifies one of several files.
    start: u64,
    /// The files of later states, in the order of their starts.
    later: Vec<Self>,
}

impl ValueFile {
    pub(super) fn new(
        file: BufWriter<ScratchFile>,
        bytes: u64,
        places: HashMap<Digest, ValueAt>,
    ) -> Self {
        Self {
            places,
            file,
            bytes,
            start: 0,
            later: Vec::new(),
        }
    }

    /// Must precede the first call of `place`. `earlier` must not grow afterwards.
    pub(super) fn start_after(&mut self, earlier: &Self) {
        let last = earlier.later.last().unwrap_or(earlier);
        self.start = last.start + last.bytes;
    }

    /// Keeps the places of a file readable that [starts after](Self::start_after) this one.
    pub(super) fn adopt(&mut self, mut later: Self) {
        later.places = HashMap::new();
        self.later.push(later);
    }

    /// `state` already includes the change.
    pub(super) fn append(&mut self, change: &Change, state: &PrimaryState) -> io::Result<()> {
        for row in change.puts.values() {
            if let Some(Value::Given(value)) = &row.value {
                let place = ValueAt {
                    offset: self.bytes,
                    bytes: u32::try_from(value.len()).map_err(io::Error::other)?,
                };
                self.file.write_all(value)?;
                self.bytes += u64::from(place.bytes);
                self.places.insert(row.meta.digest, place);
            }
        }
        if self.places.len() > 2 * state.keys().len() + 1000 {
            let live = state
                .keys()
                .filter_map(|(_, key)| self.places.get_key_value(&key.digest));
            let live = live.map(|(digest, place)| (*digest, *place)).collect_vec();
            // Unlike `retain`, this leaves no tombstones, which would make the table grow.
            self.places.clear();
            self.places.extend(live);
        }
        Ok(())
    }

    /// Finds the value of an existing key. The place stays valid after the key has changed.
    pub(super) fn place(&self, digest: Digest) -> io::Result<ValueAt> {
        let place = self.places.get(&digest).ok_or_else(lost)?;
        Ok(ValueAt {
            offset: self.start + place.offset,
            ..*place
        })
    }

    pub(super) fn read(
        &self,
        place: ValueAt,
        digest: Digest,
        digest_key: &DigestKey,
    ) -> io::Result<Bytes> {
        if let Some(later) = self.later.iter().rfind(|later| later.start <= place.offset) {
            return later.read(place, digest, digest_key);
        }
        let offset = place.offset.checked_sub(self.start).ok_or_else(lost)?;
        let mut value = vec![0; place.bytes as usize];
        let buffer = self.file.buffer();
        // A value is either in the file or in the writer's buffer.
        match offset.checked_sub(self.bytes - buffer.len() as u64) {
            Some(start) => PageSource::read_exact_at(buffer, &mut value, start)?,
            None => self.file.get_ref().0.read_exact_at(&mut value, offset)?,
        }
        let is_intact = digest_key.digest(&value) == digest;
        is_intact.then(|| value.into()).ok_or_else(lost)
    }
}

fn lost() -> io::Error {
    io::Error::other("a value is missing or damaged")
}
