//! Stores the live keys and their metadata in two flat arrays, without an allocation per key.

use etcd_syncer_base::etcd::ids::{LeaseId, Revision};

use super::{LiveKey, ValueAt};

/// One row per key, in the order in which the keys were first seen.
#[derive(Clone, Debug, Default)]
pub(super) struct Rows {
    rows: Vec<KeyRow>,
    /// The bytes of all keys, concatenated.
    names: Vec<u8>,
}

/// The newest record of a key.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct KeyRow {
    /// Offset of the key in `names`. The key ends where the next row's key starts.
    pub(super) name_at: usize,
    pub(super) value: u64,
    pub(super) created: i64,
    /// The revision of the record.
    pub(super) modified: i64,
    /// 0 for a tombstone.
    pub(super) version: i64,
    pub(super) lease: i64,
    pub(super) value_bytes: u32,
    /// The record's sub revision.
    pub(super) sub: u32,
}

impl Rows {
    pub(super) fn len(&self) -> usize {
        self.rows.len()
    }

    pub(super) fn push(&mut self, name: &[u8], row: KeyRow) {
        let name_at = self.names.len();
        self.names.extend_from_slice(name);
        self.rows.push(KeyRow { name_at, ..row });
    }

    pub(super) fn row_mut(&mut self, place: u32) -> Option<&mut KeyRow> {
        self.rows.get_mut(usize::try_from(place).ok()?)
    }

    /// Returns the key of a row. The row must exist.
    pub(super) fn name(&self, place: u32) -> &[u8] {
        let place = usize::try_from(place).unwrap_or(usize::MAX);
        self.names.get(self.name_range(place)).unwrap_or_default()
    }

    fn name_range(&self, place: usize) -> std::ops::Range<usize> {
        let start = self.rows.get(place).map_or(0, |row| row.name_at);
        let next = self.rows.get(place.saturating_add(1));
        start..next.map_or(self.names.len(), |row| row.name_at)
    }

    pub(super) fn live(&self, place: u32) -> LiveKey<'_> {
        let row = &self.rows[place as usize];
        LiveKey {
            key: self.name(place),
            created: Revision(row.created),
            modified: Revision(row.modified),
            version: row.version,
            lease: LeaseId(row.lease),
            value: ValueAt { offset: row.value, bytes: row.value_bytes },
        }
    }

    /// Removes the tombstones, which renumbers the remaining rows.
    pub(super) fn drop_dead(&mut self) {
        let mut live = 0;
        let mut names_end = 0;
        for place in 0..self.rows.len() {
            // The next row has not moved yet, so its offset still marks the end of this key.
            let name = self.name_range(place);
            let Some(&row) = self.rows.get(place).filter(|row| row.version != 0) else {
                continue;
            };
            let name_bytes = name.len();
            self.names.copy_within(name, names_end);
            self.rows[live] = KeyRow { name_at: names_end, ..row };
            live += 1;
            names_end += name_bytes;
        }
        self.rows.truncate(live);
        self.names.truncate(names_end);
        self.rows.shrink_to_fit();
        self.names.shrink_to_fit();
    }
}
