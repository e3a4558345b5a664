//! Turns the records of a snapshot's history into the changes of the selected keys. Pure.

use std::collections::{HashMap, HashSet};

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{LeaseId, Revision};
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_kubernetes::{DeletionMark, is_namespace, namespaces_of};
use etcd_syncer_model::pipeline::resolve::{Digest, DigestKey};
use etcd_syncer_model::snapshot::{LeaseRecord, LiveKey, Record, ValueAt};
use itertools::Itertools as _;

use super::key_changes::{KeyChange, KeyChanges, KeyVersion, KeyVersions, RequestKind};
use super::past_state::version_of;
use super::selection::Selection;
use crate::object::Timeline;

/// The selected keys after the records so far.
pub(super) struct SelectedKeys<'a> {
    selection: &'a Selection,
    digest_key: &'a DigestKey,
    /// The leases of the file's end, sorted by id.
    leases: &'a [LeaseRecord],
    live: HashMap<Bytes, Stored>,
    /// Selected or not.
    marked_namespaces: HashSet<Vec<u8>>,
    open: OpenRevision,
}

#[derive(Clone, Copy)]
struct Stored {
    version: KeyVersion,
    place: ValueAt,
}

/// The records of the last revision so far.
#[derive(Default)]
struct OpenRevision {
    revision: Revision,
    /// The counts include the keys that are not selected.
    deletions: usize,
    puts: usize,
    keys: Vec<KeyChange>,
    places: Vec<(Digest, ValueAt)>,
}

pub(super) struct StoredChanges {
    pub(super) changes: KeyChanges,
    /// Where the file has the values before and after the changes.
    pub(super) places: Vec<(Digest, ValueAt)>,
}

impl<'a> SelectedKeys<'a> {
    pub(super) fn new(
        selection: &'a Selection,
        digest_key: &'a DigestKey,
        leases: &'a [LeaseRecord],
    ) -> Self {
        Self {
            selection,
            digest_key,
            leases,
            live: HashMap::new(),
            marked_namespaces: HashSet::new(),
            open: OpenRevision::default(),
        }
    }

    /// False if [`Self::restore`] would ignore the key.
    pub(super) fn needs(&self, key: &[u8]) -> bool {
        self.selection.may_contain(key) || is_namespace(key)
    }

    /// Adds a key that existed before the first record.
    pub(super) fn restore(&mut self, key: &LiveKey<'_>, value: &[u8]) {
        self.note_namespace(key.key, Some(value));
        if self.selection.contains_with(key.key, value) {
            self.live.insert(Bytes::copy_from_slice(key.key), self.stored(key, value));
        }
    }

    pub(super) fn versions(&self) -> KeyVersions {
        self.live.iter().map(|(key, stored)| (key.clone(), stored.version)).collect()
    }

    pub(super) fn places(&self) -> impl Iterator<Item = (Digest, ValueAt)> {
        self.live.values().map(|stored| (stored.version.digest, stored.place))
    }

    /// Returns the previous revision, if the record starts a new one.
    pub(super) fn apply(&mut self, record: Record<'_>) -> Option<StoredChanges> {
        let ended = (record.revision != self.open.revision).then(|| self.end_revision());
        self.open.revision = record.revision;
        self.note_namespace(record.key, record.put.map(|(_, value)| value));
        match record.put {
            Some((key, value)) => self.put(&key, value),
            None => self.delete(record.key),
        }
        ended.flatten()
    }

    /// `None` if the last revision has changed no selected key.
    pub(super) fn end_revision(&mut self) -> Option<StoredChanges> {
        let OpenRevision { revision, deletions, puts, keys, places } =
            std::mem::take(&mut self.open);
        let keys = net_changes(keys);
        let mut leases = keys.iter().filter_map(|change| Some(change.before?.lease));
        // A guess. No undo restores a key whose lease has ended since, whatever deleted the key.
        let request = match leases.all_equal_value() {
            Ok(lease) if puts == 0 && self.has_ended(lease) => RequestKind::LeaseEnd,
            Ok(_) | Err(_) if deletions > 1 => RequestKind::RangeDeletion,
            Ok(_) | Err(_) => RequestKind::Keys,
        };
        let changes = KeyChanges {
            timeline: Timeline::OF_SNAPSHOT,
            revision,
            time: Timestamp::default(),
            is_late: true,
            user: String::new(),
            request,
            may_be_release: request == RequestKind::Keys && (deletions, puts) == (1, 0),
            may_be_conditional: true,
            keys,
        };
        (!changes.keys.is_empty()).then_some(StoredChanges { changes, places })
    }

    fn put(&mut self, key: &LiveKey<'_>, value: &[u8]) {
        self.open.puts += 1;
        if !self.selection.may_contain(key.key) {
            return;
        }
        // A volume stays selected after its claim was removed from it.
        if !self.selection.contains_with(key.key, value) && !self.live.contains_key(key.key) {
            return;
        }
        let mut after = self.stored(key, value);
        // An update there is a part of the deletion: it marks an encrypted object, or fails a Job.
        if self.is_in_marked_namespace(key.key) && self.live.contains_key(key.key) {
            after.version.mark = DeletionMark::Present;
        }
        let key = Bytes::copy_from_slice(key.key);
        let before = self.live.insert(key.clone(), after);
        self.open.push(key, before, Some(after));
    }

    fn delete(&mut self, key: &[u8]) {
        self.open.deletions += 1;
        if let Some((key, before)) = self.live.remove_entry(key) {
            self.open.push(key, Some(before), None);
        }
    }

    fn stored(&self, key: &LiveKey<'_>, value: &[u8]) -> Stored {
        let meta = key.meta(self.digest_key.digest(value));
        Stored { version: version_of(key.key, &meta, value, self.selection), place: key.value }
    }

    fn note_namespace(&mut self, key: &[u8], value: Option<&[u8]>) {
        if !is_namespace(key) {
            return;
        }
        if value.map(DeletionMark::of) == Some(DeletionMark::Present) {
            self.marked_namespaces.insert(key.to_vec());
        } else {
            self.marked_namespaces.remove(key);
        }
    }

    fn is_in_marked_namespace(&self, key: &[u8]) -> bool {
        !self.marked_namespaces.is_empty()
            && namespaces_of(key).any(|namespace| self.marked_namespaces.contains(&namespace))
    }

    fn has_ended(&self, lease: LeaseId) -> bool {
        lease.0 != 0 && self.leases.binary_search_by_key(&lease, |record| record.id).is_err()
    }
}

impl OpenRevision {
    fn push(&mut self, key: Bytes, before: Option<Stored>, after: Option<Stored>) {
        let both = before.iter().chain(&after);
        self.places.extend(both.map(|stored| (stored.version.digest, stored.place)));
        let [before, after] = [before, after].map(|stored| Some(stored?.version));
        self.keys.push(KeyChange { key, before, after });
    }
}

/// One change for each key, the deletions first. Nested transactions can write a key twice.
fn net_changes(mut keys: Vec<KeyChange>) -> Vec<KeyChange> {
    keys.sort_by(|one, other| one.key.cmp(&other.key));
    keys.dedup_by(|later, earlier| {
        let is_same_key = later.key == earlier.key;
        if is_same_key {
            earlier.after = later.after;
        }
        is_same_key
    });
    keys.retain(|change| change.before.is_some() || change.after.is_some());
    keys.sort_by_key(|change| change.after.is_some());
    keys
}
