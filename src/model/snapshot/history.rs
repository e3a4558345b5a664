//! Reads a database's MVCC history revision by revision from a [`PageSource`], so that a snapshot
//! installation or an undo can replay it in order.

use std::collections::BTreeMap;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{LeaseId, Revision};

use super::bbolt::{Database, Order, PageSource};
use super::error::DatabaseError;
use super::keys::{LiveKey, ValueAt};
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

/// One change of one key.
#[derive(Clone, Copy, Debug)]
pub struct Record<'a> {
    pub revision: Revision,
    pub key: &'a [u8],
    /// The new version and its value; None for a deletion.
    pub put: Option<(LiveKey<'a>, &'a [u8])>,
}

/// Visits each revision above `held`, in order. The history is complete unless the database is
/// compacted above `held`.
pub fn revisions<S: PageSource>(
    source: S,
    held: Revision,
    mut visit: impl FnMut(RevisionChanges),
) -> Result<(), DatabaseError> {
    let mut open: Option<RevisionChanges> = None;
    records(source, held, |Record { revision, key, put }| {
        if let Some(made) = open.take_if(|made| made.revision != revision) {
            visit(made);
        }
        let version = put.map(|(live, value)| KeyVersion {
            created: live.created,
            modified: live.modified,
            version: live.version,
            lease: live.lease,
            value: Bytes::copy_from_slice(value),
        });
        let made = open.get_or_insert_with(|| RevisionChanges { revision, keys: BTreeMap::new() });
        made.keys.insert(Bytes::copy_from_slice(key), version);
    })?;
    open.into_iter().for_each(visit);
    Ok(())
}

/// Like [`revisions`], but record by record, and without copying.
pub fn records<S: PageSource>(
    source: S,
    held: Revision,
    mut visit: impl FnMut(Record<'_>),
) -> Result<(), DatabaseError> {
    Buckets::of(&Database::open(source)?)?.each("key", Order::Key, &mut |element| {
        let at = RecordKey::parse(element.key)?;
        // The empty record that `snapshot restore --bump-revision` writes changes no key.
        if at.main <= held || (element.value.is_empty() && !at.is_tombstone) {
            return Ok(());
        }
        let record = KeyRecord::decode(element.value)?;
        record.check(at)?;
        let live = LiveKey {
            key: record.key,
            created: record.created,
            modified: at.main,
            version: record.version,
            lease: record.lease,
            value: ValueAt::of(&record, element.value_at)?,
        };
        let value = element.value.get(record.value_at..record.value_at + record.value_bytes);
        let put = (!at.is_tombstone).then(|| (live, value.unwrap_or_default()));
        visit(Record { revision: at.main, key: record.key, put });
        Ok(())
    })
}
