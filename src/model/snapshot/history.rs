//! Reads a database's MVCC history revision by revision from a [`PageSource`], so that a snapshot
//! installation or an undo can replay it in order.

use std::collections::BTreeMap;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{LeaseId, Revision};

use super::bbolt::{Database, Order, PageSource};
use super::error::DatabaseError;
use super::keys::ValueAt;
use super::read::Buckets;
use super::store::{KeyRecord, RecordKey};

/// The changes of one revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RevisionChanges {
    pub revision: Revision,
    /// The new version of each key; None for a deletion.
    pub keys: BTreeMap<Bytes, Option<KeyVersion>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyVersion {
    pub created: Revision,
    pub modified: Revision,
    pub version: i64,
    pub lease: LeaseId,
    pub value: Bytes,
}

/// The changes of one revision, with the location of each value in the file.
#[derive(Clone, Debug)]
pub struct LocatedChanges {
    pub changes: RevisionChanges,
    pub values: BTreeMap<Bytes, ValueAt>,
}

/// Visits each revision above `held`, in order. The history is complete unless the database is
/// compacted above `held`.
pub fn revisions<S: PageSource>(
    source: S,
    held: Revision,
    mut visit: impl FnMut(RevisionChanges),
) -> Result<(), DatabaseError> {
    located_revisions(source, held, Revision(i64::MAX), |located| visit(located.changes))
}

/// Like [`revisions`], up to `last`, and with the locations of the values.
pub fn located_revisions<S: PageSource>(
    source: S,
    held: Revision,
    last: Revision,
    mut visit: impl FnMut(LocatedChanges),
) -> Result<(), DatabaseError> {
    let database = Database::open(source)?;
    let mut open: Option<LocatedChanges> = None;
    Buckets::of(&database)?.each("key", Order::Key, |element| {
        let at = RecordKey::parse(element.key)?;
        // The empty record that `snapshot restore --bump-revision` writes changes no key.
        if at.main <= held || at.main > last || (element.value.is_empty() && !at.is_tombstone) {
            return Ok(());
        }
        let record = KeyRecord::decode(element.value)?;
        if let Some(made) = open.take_if(|made| made.changes.revision != at.main) {
            visit(made);
        }
        let made = open.get_or_insert_with(|| LocatedChanges {
            changes: RevisionChanges { revision: at.main, keys: BTreeMap::new() },
            values: BTreeMap::new(),
        });
        let key = Bytes::copy_from_slice(record.key);
        let kept = if at.is_tombstone {
            None
        } else {
            record.check_put(at.main)?;
            made.values.insert(key.clone(), ValueAt::of(&record, element.value_at)?);
            let value = element.value.get(record.value_at..).unwrap_or_default();
            Some(KeyVersion {
                created: record.created,
                modified: at.main,
                version: record.version,
                lease: record.lease,
                value: Bytes::copy_from_slice(value.get(..record.value_bytes).unwrap_or_default()),
            })
        };
        made.changes.keys.insert(key, kept);
        Ok(())
    })?;
    open.into_iter().for_each(visit);
    Ok(())
}
