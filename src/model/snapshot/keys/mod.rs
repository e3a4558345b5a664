//! A compact, sorted index of a database's live keys, with their metadata and the location of each
//! value. The directory contains the collector that builds the index, its packed storage and its
//! sort. Pure.
//!
//! # Algorithm and cost
//! Bucket `key` is ordered by revision, and only the newest record of a key matters. Records are
//! read in file order, and a hash table keeps the newest record of each key. At the end, deleted
//! keys are dropped and the rest are sorted.
//!
//! A key costs its own length plus 60 bytes. In addition, the hash table takes up to 21 bytes per
//! key, tombstones included, while records are read, and the sort takes 16 bytes per key. So 10 M
//! keys of 46 bytes take 1.1 GB, with a peak of 1.2 GB. Each deletion above the compact revision
//! takes 16 more bytes, and so does each key that a transaction created there.

mod collect;
mod rows;
mod sort;

use etcd_syncer_base::etcd::ids::{LeaseId, Revision};

pub(super) use collect::Collector;
pub use collect::Reputs;
use rows::Rows;

use super::store::{KeyRecord, RecordDecodeError};

/// All live keys, in ascending order.
#[derive(Clone, Debug, Default)]
pub struct LiveKeys {
    rows: Rows,
    /// Row numbers, sorted by key.
    order: Vec<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LiveKey<'a> {
    pub key: &'a [u8],
    pub created: Revision,
    pub modified: Revision,
    /// The number of writes since the key was created, starting at 1.
    pub version: i64,
    /// 0 if the key has no lease.
    pub lease: LeaseId,
    pub value: ValueAt,
}

/// The location of a value in a database file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ValueAt {
    pub offset: u64,
    pub bytes: u32,
}

impl ValueAt {
    /// `record_at` is the offset of the record in the file.
    pub(super) fn of(record: &KeyRecord<'_>, record_at: u64) -> Result<Self, RecordDecodeError> {
        let too_long = |_| RecordDecodeError::Range("the length of a value");
        Ok(Self {
            offset: record_at + record.value_at as u64,
            bytes: record.value_bytes.try_into().map_err(too_long)?,
        })
    }
}

impl LiveKeys {
    pub fn len(&self) -> usize {
        self.order.len()
    }

    pub fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    /// Returns the key at this index in ascending order.
    pub fn get(&self, place: usize) -> Option<LiveKey<'_>> {
        Some(self.rows.live(*self.order.get(place)?))
    }

    pub fn find(&self, key: &[u8]) -> Option<LiveKey<'_>> {
        let place = self.order.binary_search_by(|row| self.rows.name(*row).cmp(key));
        self.get(place.ok()?)
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = LiveKey<'_>> {
        self.order.iter().map(|row| self.rows.live(*row))
    }
}
