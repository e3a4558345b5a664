//! The live keys of a database, without their values. Pure.
//!
//! # Algorithm and cost
//! Bucket `key` is ordered by revision, and only the newest record of a key matters. Records are
//! read in file order, and a hash table keeps the newest of each key. At the end deleted keys are
//! dropped and the rest are sorted.
//!
//! A key costs its own bytes once and 60 bytes more. While records come there is a hash table of up
//! to 21 bytes for each key, tombstones included, and while keys are sorted there are 16. So 10 M
//! keys of 46 bytes take 1.1 GB, and 1.2 GB at most. Each deletion above the compact revision takes
//! 16 bytes more, and so does each key that was created there by a transaction.

mod collect;
mod order;
mod rows;

use crate::etcd::ids::{LeaseId, Revision};

pub(super) use collect::Collector;
pub use collect::Reputs;
use rows::Rows;

/// Every live key, ascending.
#[derive(Clone, Debug, Default)]
pub struct LiveKeys {
    rows: Rows,
    /// Places of rows, by their keys.
    order: Vec<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LiveKey<'a> {
    pub key: &'a [u8],
    pub created: Revision,
    pub modified: Revision,
    /// How often it was written since it was created, from 1.
    pub version: i64,
    /// Its lease, 0 for none.
    pub lease: LeaseId,
    pub value: ValueAt,
}

/// The location of a value in a database file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ValueAt {
    pub offset: u64,
    pub bytes: u32,
}

impl LiveKeys {
    #[must_use]
    pub fn len(&self) -> usize {
        self.order.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    /// The key at a place in ascending order.
    #[must_use]
    pub fn get(&self, place: usize) -> Option<LiveKey<'_>> {
        Some(self.rows.live(*self.order.get(place)?))
    }

    #[must_use]
    pub fn find(&self, key: &[u8]) -> Option<LiveKey<'_>> {
        let place = self
            .order
            .binary_search_by(|row| self.rows.name(*row).cmp(key));
        self.get(place.ok()?)
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = LiveKey<'_>> {
        self.order.iter().map(|row| self.rows.live(*row))
    }
}
