//! Reads past states and changes from an ordinary etcd snapshot, in place of an archive. IO.
//!
//! A snapshot contains every revision since the last compaction. Like a watch, that history shows
//! the effects of requests, but not the requests or their users. It has no times either.

use std::io::BufWriter;
use std::path::{Path, PathBuf};

use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::etcd::revision_range::RevisionRange;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{ToMessage, message};
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_model::pipeline::resolve::DigestKey;
use etcd_syncer_model::snapshot::bbolt::PageSource as _;
use etcd_syncer_model::snapshot::{self, Contents, DatabaseError, DbFile, FileForm, ValueReader};

use super::history::{Observer, history_objects};
use super::key_changes::{KeyVersions, Resumption};
use super::loader::{random_digest_key, state_of};
use super::past_state::PastState;
use super::selection::Selection;
use super::snapshot_changes::{SelectedKeys, StoredChanges};
use super::value_file::ValueFile;
use crate::scratch::{Scratch, ScratchFile};
use crate::unpack::{SnapshotKey, open_snapshot};

/// The revision of a cluster without any write.
const FIRST_REVISION: Revision = Revision(1);

/// A snapshot that has been checked. A past state reads its values from the file, which is opened
/// read-only.
#[derive(Debug)]
pub struct SnapshotFile {
    path: PathBuf,
    database: DbFile,
    /// Without the keys.
    contents: Contents,
    digest_key: DigestKey,
}

/// The end of a snapshot's history, after [`SnapshotFile::aftermath`].
pub struct SnapshotAftermath {
    /// Has the values that the selected keys had during the revisions, or just before them.
    pub past: PastState,
    /// The selected keys of the category `History` just before the revisions.
    pub history_objects: KeyVersions,
}

/// Checks the whole file.
pub fn read_snapshot(path: &Path, key: &SnapshotKey) -> Result<SnapshotFile, Fatal> {
    let database = open_snapshot(path, key)
        .map_err(|why| Fatal::new(Cause::Failed, why.or_id("snapshot-unusable")))?;
    let form = snapshot::check_hash(&database).map_err(|error| damaged(path, &error))?;
    let contents = snapshot::read_keys(&database, Revision(0), &|_| false);
    let contents = contents.map_err(|error| damaged(path, &error))?;
    // etcd reuses pages, so those of a torn copy can be valid, but belong to later revisions.
    if form == FileForm::Plain && contents.missing_revisions > 0 {
        let gap = "its history has a gap; the file is damaged, or was copied while etcd was writing \
                   to it";
        return Err(damaged(path, &message!["{gap}"]));
    }
    Ok(SnapshotFile { path: path.to_owned(), database, contents, digest_key: random_digest_key() })
}

fn damaged(path: &Path, error: &impl ToMessage) -> Fatal {
    let text = message![format!("cannot use {}: ", path.display()), error.to_message()];
    Fatal::new(Cause::Failed, text.or_id("snapshot-unusable"))
}

impl SnapshotFile {
    /// The revisions whose states the file has.
    pub fn states(&self) -> RevisionRange {
        let first = self.contents.compaction.revision().max(FIRST_REVISION);
        RevisionRange { first, last: self.contents.revision }
    }

    /// The state at a revision, with only the `wanted` keys. It has the leases of the file's end.
    pub fn state_at(
        &self,
        revision: Revision,
        wanted: &dyn Fn(&[u8]) -> bool,
    ) -> Result<PastState, Fatal> {
        self.check_has(revision)?;
        let contents = snapshot::read_keys(&self.database, revision, wanted);
        let mut past = self.state_of(&contents.map_err(|error| damaged(&self.path, &error))?)?;
        past.index_by_revision(revision);
        Ok(past)
    }

    /// Observes every change since the last compaction.
    pub fn history(&self, selection: &Selection, observer: &mut dyn Observer) -> Result<(), Fatal> {
        let start = self.states().first;
        let keys = self.selected_at(start, selection)?;
        observer.resume(&Resumption {
            keys: &keys.versions(),
            time: Timestamp::default(),
            rolled_back: &[],
            is_continuous: false,
            vanished: None,
        });
        let mut past = self.state_of(&self.contents)?;
        self.walk(start, keys, |stored| {
            past.forget_values();
            past.locate_values(stored.places.iter().copied());
            observer.observe_with_values(&stored.changes, &past)
        })
    }

    /// Observes these revisions, and all that followed them in the file.
    pub fn aftermath(
        &self,
        selection: &Selection,
        revisions: RevisionRange,
        observer: &mut dyn Observer,
    ) -> Result<SnapshotAftermath, Fatal> {
        let start = Revision(revisions.first.0 - 1).max(FIRST_REVISION);
        self.check_has(start)?;
        self.check_has(revisions.last)?;
        let keys = self.selected_at(start, selection)?;
        let history_objects = history_objects(&keys.versions());
        let mut past = self.state_at(self.contents.revision, &|_| true)?;
        past.locate_values(keys.places());
        self.walk(start, keys, |stored| {
            if stored.changes.revision <= revisions.last {
                past.locate_values(stored.places.iter().copied());
            }
            observer.observe(&stored.changes)
        })?;
        Ok(SnapshotAftermath { past, history_objects })
    }

    fn check_has(&self, revision: Revision) -> Result<(), Fatal> {
        let RevisionRange { first, last } = self.states();
        let file = self.path.display();
        let error = if revision < first {
            fatal![
                Cause::Failed,
                "{file} lacks the values at revision {revision}, because etcd had compacted its \
                 history at revision {first}",
                hint = "use an earlier snapshot, or an archive"
            ]
        } else if revision > last {
            fatal![
                Cause::Failed,
                "{file} ends at revision {last}, before revision {revision}",
                hint = "take a new snapshot with `etcdctl snapshot save`"
            ]
        } else {
            return Ok(());
        };
        Err(error.with_id("not-restorable"))
    }

    fn state_of(&self, contents: &Contents) -> Result<PastState, Fatal> {
        let digests = snapshot::digests(&self.database, &contents.keys, &self.digest_key)
            .map_err(|error| damaged(&self.path, &error))?;
        let scratch = Scratch::of_command();
        let mut past = state_of(contents, &digests, &self.digest_key, &scratch);
        let places = digests.into_iter().zip(contents.keys.iter().map(|key| key.value)).collect();
        let file = self.database.clone_file().map_err(|error| damaged(&self.path, &error))?;
        let file = BufWriter::new(ScratchFile(file));
        past.values = Some(ValueFile::new(file, self.database.size(), places, scratch));
        Ok(past)
    }

    /// A compaction leaves each key's last record before it, so the keys are complete from the
    /// compacted revision on.
    fn selected_at<'a>(
        &'a self,
        revision: Revision,
        selection: &'a Selection,
    ) -> Result<SelectedKeys<'a>, Fatal> {
        let read = || -> Result<SelectedKeys<'a>, DatabaseError> {
            let mut selected =
                SelectedKeys::new(selection, &self.digest_key, &self.contents.leases);
            if revision == FIRST_REVISION {
                return Ok(selected);
            }
            let keys =
                snapshot::read_keys(&self.database, revision, &|key| selected.needs(key))?.keys;
            let wanted = keys.iter().map(|key| (key.value, key)).collect();
            let mut values = ValueReader::new(&self.database, wanted);
            while let Some((key, value)) = values.next_value()? {
                selected.restore(&key, value);
            }
            Ok(selected)
        };
        read().map_err(|error| damaged(&self.path, &error))
    }

    /// Visits the revisions after `start` that have changed a selected key.
    fn walk(
        &self,
        start: Revision,
        mut keys: SelectedKeys<'_>,
        mut visit: impl FnMut(&StoredChanges) -> Result<(), Fatal>,
    ) -> Result<(), Fatal> {
        let mut result = Ok(());
        let mut visit = |stored: StoredChanges| {
            if result.is_ok() {
                result = visit(&stored);
            }
        };
        snapshot::records(&self.database, start, |record| {
            keys.apply(record).into_iter().for_each(&mut visit);
        })
        .map_err(|error| damaged(&self.path, &error))?;
        keys.end_revision().into_iter().for_each(visit);
        result
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use etcd_syncer_base::etcd::pb::storagepb::KeyValue;
    use prost::Message as _;

    use super::*;

    #[test]
    fn a_copy_that_lacks_a_revision_is_refused() {
        for (revisions, is_whole) in [([2, 3, 4], true), ([2, 3, 5], false)] {
            let records = revisions.map(|revision| {
                let record = KeyValue {
                    key: revision.to_string().into(),
                    create_revision: revision,
                    mod_revision: revision,
                    version: 1,
                    ..KeyValue::default()
                };
                Ok((Revision(revision), record.encode_to_vec()))
            });
            let file = tempfile::NamedTempFile::new().unwrap();
            let (records, leases) = (records.into_iter(), BTreeMap::new());
            snapshot::write_compacted(Revision(2), records, &leases, None, file.as_file()).unwrap();
            let error = read_snapshot(file.path(), &SnapshotKey::NotSet).err();
            let is_torn = error.as_ref().map(|error| error.to_string().contains("has a gap"));
            assert_eq!(is_torn, (!is_whole).then_some(true), "{error:?}");
        }
    }
}
