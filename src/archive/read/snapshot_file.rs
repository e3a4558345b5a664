//! Reads past states and changes from an ordinary etcd snapshot, in place of an archive. IO.
//!
//! A snapshot contains every revision since the last compaction. Like a watch, that history shows
//! the effects of requests, but not the requests or their users. It has no times either.

use std::collections::HashMap;
use std::io::BufWriter;
use std::path::{Path, PathBuf};

use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::etcd::revision_range::RevisionRange;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{ToMessage, message};
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_model::pipeline::resolve::{Change, PrimaryState};
use etcd_syncer_model::snapshot::bbolt::PageSource as _;
use etcd_syncer_model::snapshot::{self, Contents, DbFile, FileForm, LiveKeys, LocatedChanges};
use itertools::Itertools as _;

use super::events::events_of;
use super::history::{Observer, history_objects};
use super::key_changes::{KeyVersions, RequestKind, Resumption};
use super::loader::{random_digest_key, state_of};
use super::past_state::PastState;
use super::replay::Step;
use super::selection::Selection;
use super::step_changes::changes_of;
use super::value_file::ValueFile;
use crate::object::Timeline;
use crate::scratch::{Scratch, ScratchFile};
use crate::unpack::{SnapshotKey, open_snapshot};

/// The revision of a cluster without any write.
const FIRST_REVISION: Revision = Revision(1);
const TIMELINE: Timeline = Timeline::OF_SNAPSHOT;

/// A snapshot that has been checked. A past state reads its values from the file, which is opened
/// read-only.
pub struct SnapshotFile {
    path: PathBuf,
    database: DbFile,
    contents: Contents,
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
    let contents = snapshot::read(&database).map_err(|error| damaged(path, &error))?;
    // etcd reuses pages, so those of a torn copy can be valid, but belong to later revisions.
    if form == FileForm::Plain && contents.missing_revisions > 0 {
        let gap = "its history has a gap; the file is damaged, or was copied while etcd was writing \
                   to it";
        return Err(damaged(path, &message!["{gap}"]));
    }
    Ok(SnapshotFile { path: path.to_owned(), database, contents })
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

    /// The state at a revision, which can read the values of the selected keys.
    pub fn state_at(self, revision: Revision, selection: &Selection) -> Result<PastState, Fatal> {
        self.check_has(revision)?;
        if revision == self.contents.revision {
            return self.last_state(selection);
        }
        let mut walk = self.walk()?;
        walk.skip_to(revision)?;
        Ok(walk.past)
    }

    /// Observes every change since the last compaction.
    pub fn history(self, selection: &Selection, observer: &mut dyn Observer) -> Result<(), Fatal> {
        let states = self.states();
        let mut walk = self.walk()?;
        walk.skip_to(states.first)?;
        let mut keys = walk.past.versions(selection)?;
        observer.resume(&Resumption {
            keys: &keys,
            time: Timestamp::default(),
            rolled_back: &[],
            is_continuous: false,
            vanished: None,
        });
        walk.run(states.last, |step| {
            let changes = changes_of(step, TIMELINE, selection, &mut keys)?;
            changes.map_or(Ok(()), |changes| observer.observe_with_values(&changes, step.past))
        })
    }

    /// Observes these revisions, and all that followed them in the file.
    pub fn aftermath(
        self,
        selection: &Selection,
        revisions: RevisionRange,
        observer: &mut dyn Observer,
    ) -> Result<SnapshotAftermath, Fatal> {
        let start = Revision(revisions.first.0 - 1).max(FIRST_REVISION);
        self.check_has(start)?;
        self.check_has(revisions.last)?;
        let end = self.contents.revision;
        let mut walk = self.walk()?;
        walk.skip_to(start)?;
        let mut keys = walk.past.versions(selection)?;
        let history_objects = history_objects(&keys);
        walk.past.pin_values(selection, revisions.last);
        walk.run(end, |step| {
            let changes = changes_of(step, TIMELINE, selection, &mut keys)?;
            changes.map_or(Ok(()), |changes| observer.observe(&changes))
        })?;
        Ok(SnapshotAftermath { past: walk.past, history_objects })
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

    /// Skips the history, which is faster.
    fn last_state(self, selection: &Selection) -> Result<PastState, Fatal> {
        let Self { path, database, contents } = self;
        let digest_key = random_digest_key();
        let digests = snapshot::digests(&database, &contents.keys, &digest_key)
            .map_err(|error| damaged(&path, &error))?;
        let scratch = Scratch::of_command();
        let mut past = state_of(&contents, &digests, &digest_key, &scratch);
        let keys = digests.into_iter().zip(contents.keys.iter());
        let needed = keys.filter(|(_, key)| selection.may_contain(key.key));
        let places = needed.map(|(digest, key)| (digest, key.value)).collect();
        let bytes = database.size();
        let file = BufWriter::new(ScratchFile(database.into_file()));
        past.values = Some(ValueFile::new(file, bytes, places, scratch));
        Ok(past)
    }

    fn walk(self) -> Result<Walk, Fatal> {
        let Self { path, database, contents } = self;
        let scratch = Scratch::of_command();
        let empty = Contents { keys: LiveKeys::default(), reputs: Vec::new(), ..contents };
        let mut past = state_of(&empty, &[], &random_digest_key(), &scratch);
        let bytes = database.size();
        let file = database.into_file();
        let database = file.try_clone().and_then(DbFile::of).map_err(|why| {
            fatal![Cause::Failed, format!("cannot read {}: {why}", path.display())]
        })?;
        let file = BufWriter::new(ScratchFile(file));
        past.values = Some(ValueFile::new(file, bytes, HashMap::new(), scratch));
        Ok(Walk { path, database, past, reached: Revision(0) })
    }
}

/// Applies the file's revisions in order. A compaction leaves each key's last record before it, so
/// the state is complete from the compacted revision on.
struct Walk {
    path: PathBuf,
    database: DbFile,
    /// Has the leases of the file's end.
    past: PastState,
    reached: Revision,
}

impl Walk {
    fn skip_to(&mut self, last: Revision) -> Result<(), Fatal> {
        self.run(last, |_| Ok(()))
    }

    fn run(
        &mut self,
        last: Revision,
        mut visit: impl FnMut(&Step<'_>) -> Result<(), Fatal>,
    ) -> Result<(), Fatal> {
        let past = &mut self.past;
        let mut apply = |LocatedChanges { changes, values }| {
            let revision = changes.revision;
            let change = Change::of_events(&events_of(changes), past.state.digest_key());
            let request = request_of(&change, &past.state);
            past.apply_stored_revision(revision, &change, &values)?;
            let time = Timestamp::default();
            let step = Step { entry: None, request, change: &change, past, time, is_late: true };
            visit(&step)
        };
        let mut result = Ok(());
        snapshot::located_revisions(&self.database, self.reached, last, |located| {
            if result.is_ok() {
                result = apply(located);
            }
        })
        .map_err(|error| damaged(&self.path, &error))?;
        self.past.index_by_revision(last);
        self.reached = last;
        result
    }
}

/// A guess. No undo restores a key whose lease has ended since, whatever deleted the key.
fn request_of(change: &Change, state: &PrimaryState) -> RequestKind {
    let deleted = change.deletes.iter().flat_map(|range| state.keys_in(range));
    let lease = deleted.map(|(_, meta)| meta.lease).all_equal_value();
    let has_ended = lease.is_ok_and(|lease| lease.0 != 0 && state.lease(lease).is_none());
    if has_ended && change.puts.is_empty() {
        RequestKind::LeaseEnd
    } else if change.deletes.len() > 1 {
        RequestKind::RangeDeletion
    } else {
        RequestKind::Keys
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
