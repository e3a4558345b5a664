//! Guesses which updates of encrypted Kubernetes objects were marks for deletion. Pure.

use std::cell::OnceCell;
use std::collections::{HashMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use etcd_syncer_archive::read::KeyChange;
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_kubernetes::{DeletionMark, helm_release_of};
use itertools::Itertools as _;

use super::activity::Request;

/// How long a deletion is assumed to wait for a finalizer or a hook.
pub(super) const FINALIZED_WITHIN: Duration = Duration::from_secs(600);
/// Helm updates the record of a release just before it creates a hook.
const HOOK_WITHIN: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct PossibleMark {
    pub(super) request: Rc<Request>,
    /// If the record's next update belongs to a deletion, so does this one.
    pub(super) began_hook: bool,
}

#[derive(Debug, Default)]
pub(super) struct EncryptedUpdates {
    /// The recent updates of each existing object, oldest first.
    pub(super) by_key: HashMap<Bytes, VecDeque<PossibleMark>>,
    /// For each Helm release, the only record that an uninstallation updates.
    newest_records: HashMap<Vec<u8>, Bytes>,
    last_updated_record: Option<Bytes>,
    /// An index of `by_key`, which is built when the log has been read.
    by_last_update: OnceCell<Vec<(Timestamp, Bytes)>>,
}

impl EncryptedUpdates {
    pub(super) fn note_put(&mut self, change: &KeyChange, request: &Rc<Request>) {
        let Some(before) = change.before else {
            return self.note_creation(&change.key, request);
        };
        if change.after.is_none_or(|after| after.mark != DeletionMark::Hidden) {
            return;
        }
        if let Some(release) = helm_release_of(&change.key) {
            if let Some(newest) = self.newest_records.get(release)
                && *newest != change.key
            {
                // An upgrade supersedes this record, so the updates so far were no marks.
                self.by_key.remove(newest);
                self.by_key.remove(&change.key);
                return;
            }
            // The first update completes the installation, whose pods follow as a hook would.
            let is_first = before.modified == before.created;
            self.last_updated_record = (!is_first).then(|| change.key.clone());
        }
        let updates = self.by_key.entry(change.key.clone()).or_default();
        updates.push_back(PossibleMark { request: Rc::clone(request), began_hook: false });
        forget_old(updates, request);
    }

    fn note_creation(&mut self, key: &Bytes, request: &Request) {
        if let Some(release) = helm_release_of(key) {
            self.newest_records.insert(release.to_vec(), key.clone());
        }
        if let Some(record) = self.last_updated_record.take()
            && let Some(update) = self.by_key.get_mut(&record).and_then(VecDeque::back_mut)
        {
            update.began_hook = request.time.since(update.request.time) < HOOK_WITHIN;
        }
    }

    /// The objects whose last update was at `time` or later, in that order. Call it only after the
    /// last change.
    pub(super) fn last_updated_since(
        &self,
        time: Timestamp,
    ) -> impl Iterator<Item = &(Timestamp, Bytes)> {
        let objects = self.by_last_update.get_or_init(|| {
            let objects = self.by_key.iter();
            let times = objects
                .filter_map(|(key, updates)| Some((updates.back()?.request.time, key.clone())));
            times.sorted().collect()
        });
        objects[objects.partition_point(|(updated, _)| *updated < time)..].iter()
    }

    /// True for the last record that was created for a Helm release, encrypted or not.
    pub(super) fn is_newest_record(&self, key: &Bytes) -> bool {
        helm_release_of(key).and_then(|release| self.newest_records.get(release)) == Some(key)
    }

    pub(super) fn take(&mut self, key: &Bytes, deletion: &Request) -> VecDeque<PossibleMark> {
        let mut updates = self.by_key.remove(key).unwrap_or_default();
        forget_old(&mut updates, deletion);
        updates
    }
}

fn forget_old(updates: &mut VecDeque<PossibleMark>, now: &Request) {
    let old =
        updates.partition_point(|update| now.time.since(update.request.time) > FINALIZED_WITHIN);
    updates.drain(..old);
}
