//! Reads a database's MVCC history revision by revision from a [`PageSource`], so that a snapshot
//! installation can replay it in order.

use std::collections::BTreeMap;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{LeaseId, Revision};

use super::bbolt::{Database, Order, PageSource};
use super::error::DatabaseError;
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

/// Visits each revision above `held`, in order. The history is complete unless the database is
/// compacted above `held`.
pub fn revisions<S: PageSource>(
    source: S,
    held: Revision,
    mut visit: impl FnMut(RevisionChanges),
) -> Result<(), DatabaseError> {
    let database = Database::open(source)?;
    let mut open: Option<RevisionChanges> = None;
    Buckets::of(&database)?.each("key", Order::Key, |element| {
        let at = RecordKey::parse(element.key)?;
        // The empty record that `snapshot restore --bump-revision` writes changes no key.
        if at.main <= held || (element.value.is_empty() && !at.is_tombstone) {
            return Ok(());
        }
        let record = KeyRecord::decode(element.value)?;
        let kept = if at.is_tombstone {
            None
        } else {
            record.check_put(at.main)?;
            let value = element.value.get(record.value_at..).unwrap_or_default();
            Some(KeyVersion {
                created: record.created,
                modified: at.main,
                version: record.version,
                lease: record.lease,
                value: Bytes::copy_from_slice(value.get(..record.value_bytes).unwrap_or_default()),
            })
        };
        if let Some(made) = open.take_if(|made| made.revision != at.main) {
            visit(made);
        }
        let made = open
            .get_or_insert_with(|| RevisionChanges { revision: at.main, keys: BTreeMap::new() });
        made.keys.insert(Bytes::copy_from_slice(record.key), kept);
        Ok(())
    })?;
    open.into_iter().for_each(visit);
    Ok(())
}
