//! Collects the records of bucket `key` in any order, and keeps the newest record of each key.

use std::collections::hash_map::RandomState;
use std::hash::BuildHasher;

use etcd_syncer_base::etcd::ids::Revision;
use hashbrown::HashTable;

use super::rows::{KeyRow, Rows};
use super::sort::sorted;
use super::{LiveKeys, ValueAt};
use crate::snapshot::store::{KeyRecord, RecordDecodeError, RecordKey};

#[derive(Debug, Default)]
pub(in crate::snapshot) struct Collector {
    rows: Rows,
    table: HashTable<Slot>,
    /// A randomly keyed hash prevents hash flooding, since the primary's clients choose the keys.
    hasher: RandomState,
    compact_revision: Revision,
    deletions: Vec<KeyEvent>,
    creations: Vec<KeyEvent>,
}

/// A hash table entry that points to a key's row. It stores the hash, so that growing the table
/// does not reread the keys.
#[derive(Clone, Copy, Debug)]
struct Slot {
    hash: u32,
    row: u32,
}

impl Slot {
    /// Expands the stored 32-bit hash to the table's 64 bits by repeating it.
    fn table_hash(&self) -> u64 {
        u64::from(self.hash) * 0x1_0000_0001
    }
}

/// A deletion or creation of a key above the compact revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct KeyEvent {
    revision: i64,
    row: u32,
    sub: u32,
}

/// Each revision and key where the revision deleted the key and put it again, sorted.
pub type Reputs = Vec<(Revision, Box<[u8]>)>;

impl Collector {
    pub(in crate::snapshot) fn new(compact_revision: Revision) -> Self {
        Self { compact_revision, ..Self::default() }
    }

    /// `value` is the location of the record's value in the file.
    pub(in crate::snapshot) fn take(
        &mut self,
        at: RecordKey,
        record: &KeyRecord<'_>,
        value: ValueAt,
    ) -> Result<(), RecordDecodeError> {
        let row = if at.is_tombstone {
            KeyRow::default()
        } else {
            KeyRow {
                value: value.offset,
                value_bytes: value.bytes,
                created: record.created.0,
                version: record.version,
                lease: record.lease.0,
                ..KeyRow::default()
            }
        };
        let row = KeyRow { modified: at.main.0, sub: at.sub, ..row };
        let place = self.keep_newest(record.key, row)?;
        if at.main > self.compact_revision {
            let touch = KeyEvent { revision: at.main.0, row: place, sub: at.sub };
            if at.is_tombstone {
                self.deletions.push(touch);
            } else if record.created == at.main && at.sub > 0 {
                self.creations.push(touch);
            }
        }
        Ok(())
    }

    /// Stores the row unless the key has a newer one, and returns the key's row number.
    fn keep_newest(&mut self, name: &[u8], row: KeyRow) -> Result<u32, RecordDecodeError> {
        let [.., a, b, c, d] = self.hasher.hash_one(name).to_le_bytes();
        let slot = Slot {
            hash: u32::from_le_bytes([a, b, c, d]),
            row: u32::try_from(self.rows.len())
                .map_err(|_| RecordDecodeError::Range("the number of keys"))?,
        };
        let is_of_name =
            |known: &Slot| known.hash == slot.hash && self.rows.name(known.row) == name;
        let Some(known) = self.table.find(slot.table_hash(), is_of_name) else {
            self.rows.push(name, row);
            self.table.insert_unique(slot.table_hash(), slot, Slot::table_hash);
            return Ok(slot.row);
        };
        if let Some(stored) = self.rows.row_mut(known.row) {
            match (row.modified, row.sub).cmp(&(stored.modified, stored.sub)) {
                std::cmp::Ordering::Less => {}
                std::cmp::Ordering::Greater => *stored = KeyRow { name_at: stored.name_at, ..row },
                std::cmp::Ordering::Equal => {
                    return Err(RecordDecodeError::Unknown(
                        "a key has two records with the same revision",
                    ));
                }
            }
        }
        Ok(known.row)
    }

    /// Returns the live keys, and the keys that were deleted and put again within one revision
    /// above the compact revision.
    pub(in crate::snapshot) fn finish(mut self) -> (LiveKeys, Reputs) {
        drop(self.table);
        let mut reputs = Reputs::new();
        self.deletions.sort_unstable();
        self.creations.sort_unstable();
        for (at, creation) in self.creations.iter().enumerate() {
            let is_of =
                |touch: &KeyEvent| (touch.revision, touch.row) == (creation.revision, creation.row);
            if self.creations.get(at + 1).is_some_and(is_of) {
                continue;
            }
            // This is the key's last creation in the revision. Did a deletion precede it, and none
            // follow?
            let after = self.deletions.partition_point(|touch| touch < creation);
            let before = after.checked_sub(1).and_then(|at| self.deletions.get(at));
            let is_reput = before.is_some_and(is_of);
            let is_deleted = self.deletions.get(after).is_some_and(is_of);
            if is_reput && !is_deleted {
                let name = self.rows.name(creation.row).into();
                reputs.push((Revision(creation.revision), name));
            }
        }
        reputs.sort_unstable();
        drop((self.deletions, self.creations));

        let mut rows = self.rows;
        rows.drop_dead();
        // The count fits: `keep_newest` limits the number of rows to `u32`.
        let count = u32::try_from(rows.len()).unwrap_or(u32::MAX);
        let order = sorted(count, |place| rows.name(place));
        (LiveKeys { rows, order }, reputs)
    }
}
