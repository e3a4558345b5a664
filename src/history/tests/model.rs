//! A key space that records its changes, and on which the pure parts of `history` and `undo` run.

use std::collections::BTreeMap;

use bytes::Bytes;
use etcd_syncer_archive::Timeline;
use etcd_syncer_archive::read::{
    KeyChange, KeyChanges, KeyVersion, KeyVersions, Observer as _, RequestKind, Resumption,
};
use etcd_syncer_base::etcd::ids::{LeaseId, Revision};
use etcd_syncer_base::etcd::revision_range::RevisionRange;
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_kubernetes::{Category, DeletionMark};
use etcd_syncer_model::pipeline::resolve::Digest;

use crate::summary::{Deletions, Removals};
use crate::undo::{Decision, LiveKey, Overwrite, Revert, Reverted};

#[derive(Default)]
pub(super) struct Model {
    pub(super) keys: KeyVersions,
    pub(super) now: Timestamp,
    pub(super) user: &'static str,
    pub(super) is_late: bool,
    pub(super) is_conditional: bool,
    pub(super) overwrite: Option<Overwrite>,
    /// Of the keys that are not data.
    pub(super) categories: BTreeMap<&'static str, Category>,
    pub(super) log: Vec<KeyChanges>,
    /// By the first revision after each.
    moves: BTreeMap<Revision, Move>,
}

struct Move {
    keys: KeyVersions,
    rolled_back: Vec<KeyChange>,
    is_continuous: bool,
}

impl Model {
    pub(super) fn next_revision(&self) -> Revision {
        self.log.last().map_or(Revision(2), |last| Revision(last.revision.0 + 1))
    }

    pub(super) fn switch_over(&mut self) {
        self.move_to(self.keys.clone(), true);
    }

    /// Promotes a standby that has these keys.
    pub(super) fn fail_over(&mut self, keys: KeyVersions) {
        self.move_to(keys, false);
    }

    fn move_to(&mut self, keys: KeyVersions, is_continuous: bool) {
        let rolled_back = KeyChange::between(&self.keys, &keys);
        self.keys.clone_from(&keys);
        let moved = Move { keys, rolled_back, is_continuous };
        self.moves.insert(self.next_revision(), moved);
        self.put("moved");
    }

    fn resumption_before(&self, changes: &KeyChanges) -> Option<Resumption<'_>> {
        self.moves.get(&changes.revision).map(|moved| Resumption {
            keys: &moved.keys,
            time: changes.time,
            rolled_back: &moved.rolled_back,
            is_continuous: moved.is_continuous,
            vanished: None,
        })
    }

    pub(super) fn wait(&mut self, seconds: u64) {
        self.now.0 += seconds * 1000;
    }

    pub(super) fn value(&self, key: &str) -> Option<Digest> {
        self.keys.get(key.as_bytes()).map(|version| version.digest)
    }

    pub(super) fn put(&mut self, key: &str) -> Option<Digest> {
        self.put_with(key, 0, DeletionMark::Absent)
    }

    /// Writes a value that no key has had, and returns it.
    pub(super) fn put_with(&mut self, key: &str, lease: i64, mark: DeletionMark) -> Option<Digest> {
        let revision = self.next_revision();
        let version = KeyVersion {
            is_kubernetes: key.starts_with("/registry/"),
            category: self.categories.get(key).copied().unwrap_or(Category::Data),
            created: revision,
            modified: revision,
            lease: LeaseId(lease),
            digest: Digest::from_bytes(i128::from(revision.0).to_be_bytes()),
            mark,
            value_bytes: 0,
        };
        self.write(Bytes::from(key.to_owned()), version);
        Some(version.digest)
    }

    fn write(&mut self, key: Bytes, mut version: KeyVersion) {
        version.modified = self.next_revision();
        version.created = self.keys.get(&key).map_or(version.modified, |old| old.created);
        let before = self.keys.insert(key.clone(), version);
        self.commit(RequestKind::Keys, vec![KeyChange { key, before, after: Some(version) }]);
    }

    pub(super) fn delete(&mut self, key: &str) {
        self.delete_all(&[key.to_owned()], RequestKind::Keys);
    }

    pub(super) fn delete_all(&mut self, keys: &[String], request: RequestKind) {
        let changes = keys
            .iter()
            .filter_map(|key| self.keys.remove_entry(key.as_bytes()))
            .map(|(key, old)| KeyChange { key, before: Some(old), after: None })
            .collect();
        self.commit(request, changes);
    }

    fn commit(&mut self, request: RequestKind, keys: Vec<KeyChange>) {
        self.log.push(KeyChanges {
            timeline: Timeline::parse("1-1").unwrap(),
            revision: self.next_revision(),
            time: self.now,
            is_late: self.is_late,
            user: self.user.to_owned(),
            request,
            may_be_release: false,
            may_be_conditional: self.is_conditional,
            keys,
        });
    }

    pub(super) fn deletions(&self) -> Deletions {
        Deletions::of(&self.removals(), Timestamp(0))
    }

    pub(super) fn removals(&self) -> Removals {
        let mut removals = Removals::default();
        for changes in &self.log {
            if let Some(resumption) = self.resumption_before(changes) {
                removals.resume(&resumption);
            }
            removals.observe(changes).unwrap();
        }
        removals
    }

    /// Runs the command for each deletion, and returns how many there were.
    pub(super) fn undo_suggested(&mut self) -> usize {
        let suggested = self.deletions().unusual;
        for deletion in &suggested {
            self.undo(Reverted::Deletions, deletion.activity.revisions);
        }
        suggested.len()
    }

    /// Runs the commands for the encrypted objects that the deletion may have marked.
    pub(super) fn undo_possible_marks(&mut self) {
        for object in self.deletions().unusual.iter().flat_map(|it| &it.possibly_marked) {
            self.undo(Reverted::Changes, object.revisions);
        }
    }

    pub(super) fn undo(&mut self, reverted: Reverted, revisions: RevisionRange) -> Vec<Decision> {
        let mut revert = Revert::new(reverted, revisions.last);
        for changes in self.log.iter().filter(|changes| changes.revision >= revisions.first) {
            if let Some(resumption) = self.resumption_before(changes)
                && changes.revision > revisions.last
            {
                revert.resume(&resumption);
            }
            revert.observe(changes).unwrap();
        }
        let mut decisions = Vec::new();
        for item in revert.into_items() {
            let live = self.keys.get(&item.key).map(|live| LiveKey {
                created: live.created,
                modified: live.modified,
                lease: live.lease,
                digest: live.digest,
                is_marked: live.is_marked(),
            });
            let decision = item.decide(live, self.overwrite.unwrap_or(Overwrite::Damaged));
            if decision.is_write() {
                self.write(item.key, item.wanted);
            }
            decisions.push(decision);
        }
        decisions
    }
}
