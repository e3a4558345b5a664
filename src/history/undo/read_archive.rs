//! Reads the keys that an undo concerns from the archive, or from a snapshot file. IO.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use bytes::Bytes;
use etcd_syncer_archive::read::{
    ArchivedState, KeyChanges, KeyVersions, Observer, PastState, Reader, Resumption, Selection,
    aftermath,
};
use etcd_syncer_archive::{Target, Timeline};
use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::etcd::revision_range::RevisionRange;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::Message;
use etcd_syncer_kubernetes::{Category, containers_of};

use super::last_good_value::{Revert, Reverted};
use super::restore_or_skip::{Overwrite, Replaces, UndoItem, UndoState};
use crate::key_path::{directory_name, name};
use crate::past_position::PastPosition;
use crate::snapshot_source::SnapshotSource;

#[derive(Clone, Copy, Debug)]
pub enum Extent {
    /// Every selected key, as it was in a past state.
    Until(Target),
    Range(Reverted, RevisionRange),
}

impl Extent {
    /// The earliest state that the undo reads.
    pub fn start(self) -> Target {
        match self {
            Self::Until(target) => target,
            Self::Range(_, revisions) => Target::Revision(Revision(revisions.first.0 - 1)),
        }
    }
}

pub struct Undo {
    pub past: PastState,
    /// The past state, or the one just before the range.
    pub at: PastPosition,
    /// In the order of their creation.
    pub items: Vec<UndoItem>,
    /// The reason for each key in the state `Failed` or `NotUpdatable`.
    pub errors: BTreeMap<Bytes, String>,
    pub written: Option<RevisionRange>,
    /// Why some of the changes after a range are unknown.
    pub unseen: Vec<Message>,
}

/// Notes the releases of these possible locks.
struct Releases<'a>(HashMap<Bytes, &'a mut UndoItem>);

impl Releases<'_> {
    fn note(&mut self, key: &Bytes) {
        if let Some(item) = self.0.get_mut(key) {
            item.may_be_released = true;
        }
    }
}

impl Observer for Releases<'_> {
    fn observe(&mut self, changes: &KeyChanges) -> Result<(), Fatal> {
        for change in &changes.keys {
            if let Some(item) = self.0.get_mut(&change.key) {
                item.note_holder(change);
            }
        }
        if let Some(key) = changes.possible_release() {
            self.note(key);
        }
        Ok(())
    }

    fn observe_futile_deletion(&mut self, key: &Bytes) {
        self.note(key);
    }

    fn resume(&mut self, _resumption: &Resumption<'_>) {}
}

impl Undo {
    /// The items have their states only after [`Undo::preview`]. A past state that may have locks
    /// first needs [`Undo::find_releases`]. `live` is the running cluster's timeline, if known.
    pub async fn plan(
        reader: &Reader,
        selection: &Selection,
        extent: Extent,
        live: Option<Timeline>,
    ) -> Result<Self, Fatal> {
        let undo = match extent {
            Extent::Until(target) => {
                let ArchivedState { past, reached, .. } = reader.state_at(target).await?;
                Self::of_state(past, PastPosition::Archive(reached), selection)?
            }
            Extent::Range(reverted, revisions) => {
                let mut revert = Revert::new(reverted, revisions.last);
                let start = extent.start();
                let read =
                    aftermath(reader, selection, start, revisions.last, live, &mut revert).await?;
                let before = PastPosition::Archive(read.before);
                let mut undo = Self::of_range(read.past, before, revert, read.history_objects);
                undo.unseen = read.problems;
                if !read.shows_all_requests {
                    undo.assume_releases();
                }
                undo
            }
        };
        undo.unless_empty(extent)
    }

    /// A snapshot shows no request, so any lock in it may have been released. Blocks.
    pub fn of_snapshot(
        source: &SnapshotSource,
        selection: &Selection,
        extent: Extent,
    ) -> Result<Self, Fatal> {
        let mut undo = match extent {
            Extent::Until(target) => {
                let past = source.state_at(target, selection)?;
                let at = source.position(past.state.position().revision);
                Self::of_state(past, at, selection)?
            }
            Extent::Range(reverted, revisions) => {
                let mut revert = Revert::new(reverted, revisions.last);
                let read = source.open()?.aftermath(selection, revisions, &mut revert)?;
                let before = source.position(Revision(revisions.first.0 - 1));
                Self::of_range(read.past, before, revert, read.history_objects)
            }
        };
        undo.assume_releases();
        undo.unless_empty(extent)
    }

    fn of_range(
        past: PastState,
        before: PastPosition,
        revert: Revert,
        mut history_objects: KeyVersions,
    ) -> Self {
        let mut items = revert.into_items();
        for item in &items {
            history_objects.remove(&item.key);
        }
        let untouched = history_objects.into_iter();
        items
            .extend(untouched.map(|(key, wanted)| UndoItem::new(key, wanted, Replaces::WithOwner)));
        Self::new(past, before, items)
    }

    fn of_state(past: PastState, at: PastPosition, selection: &Selection) -> Result<Self, Fatal> {
        let versions = past.versions(selection)?.into_iter();
        let items = versions.map(|(key, wanted)| UndoItem::new(key, wanted, Replaces::Anything));
        Ok(Self::new(past, at, items.collect()))
    }

    fn unless_empty(self, extent: Extent) -> Result<Self, Fatal> {
        if !self.items.iter().all(UndoItem::is_outside_of_range) {
            return Ok(self);
        }
        let what = match extent {
            Extent::Until(_) => format!("existed {}", self.at.describe()),
            Extent::Range(Reverted::Changes, range) => format!("was changed at revision {range}"),
            Extent::Range(Reverted::Deletions, range) => {
                format!("was deleted at revision {range}, other than with its lease")
            }
        };
        let mut error = fatal![
            Cause::Failed,
            "no selected key {what}",
            hint = "check the selection and the revision"
        ];
        if matches!(self.at, PastPosition::Snapshot { .. }) {
            error = error.with_hint(
                "if the snapshot is from after the accident, `etcd-syncer history --snapshot=FILE \
                 --prefix=P` prints the command",
            );
        }
        Err(error.with_id("nothing-selected"))
    }

    fn new(past: PastState, at: PastPosition, mut items: Vec<UndoItem>) -> Self {
        items.sort_by_cached_key(|item| item.wanted.created);
        Self { past, at, items, errors: BTreeMap::new(), written: None, unseen: Vec::new() }
    }

    /// Reads which locks of the past state at `target` were released since.
    pub async fn find_releases(
        &mut self,
        reader: &Reader,
        selection: &Selection,
        target: Target,
        live: Option<Timeline>,
    ) -> Result<(), Fatal> {
        let locks = self.items.iter_mut().filter(|item| item.may_be_lock());
        let mut releases = Releases(locks.map(|item| (item.key.clone(), item)).collect());
        let read =
            aftermath(reader, selection, target, self.at.revision(), live, &mut releases).await?;
        if !read.shows_all_requests {
            self.assume_releases();
        }
        Ok(())
    }

    /// Adds the selected keys that the latest state has in addition, which an undo only lists.
    pub fn add_created_keys(
        &mut self,
        latest: &PastState,
        selection: &Selection,
    ) -> Result<(), Fatal> {
        let mut versions = latest.versions(selection)?;
        for item in &self.items {
            versions.remove(&item.key);
        }
        self.items.extend(versions.into_iter().map(|(key, version)| UndoItem {
            state: UndoState::Created,
            ..UndoItem::new(key, version, Replaces::Nothing)
        }));
        Ok(())
    }

    pub fn value_to_write(&self, item: &UndoItem) -> Result<Bytes, Fatal> {
        match &item.merged {
            Some(merged) => Ok(merged.clone()),
            None => self.past.value_of(&item.wanted),
        }
    }

    /// Where requests are unknown, any holder may have released its lock, and kept its lease.
    pub fn assume_releases(&mut self) {
        for item in &mut self.items {
            item.may_be_released = true;
        }
    }

    /// For a cluster that does not continue the archive: a key that the archive has but the cluster
    /// lacks may have been lost in a restore or a failover, and not deleted.
    pub fn include_lost_repairs(&mut self) {
        for item in &mut self.items {
            if item.was_recreated && !item.may_be_lock() {
                item.replaces = Replaces::Absence;
            }
        }
    }

    /// Skips the missing keys that a later plan would not create. etcd cannot make a write
    /// conditional on what has happened to a key that does not exist.
    pub fn narrow_to(&mut self, later: &Self, overwrite: Overwrite) {
        self.unseen.clone_from(&later.unseen);
        let skipped: HashMap<_, _> = later
            .items
            .iter()
            .filter(|item| item.wanted.category != Category::History)
            .map(|item| (&item.key, item.decide(None, overwrite)))
            .filter(|(_, state)| !state.is_pending())
            .collect();
        let unwanted: HashSet<_> = later.possibly_unwanted().collect();
        for item in &mut self.items {
            match skipped.get(&item.key).filter(|_| item.state == UndoState::Missing) {
                Some(UndoState::Lock) => item.state = UndoState::Lock,
                Some(_) => item.state = UndoState::Conflict,
                // The preview has not warned of this deletion.
                None if item.state == UndoState::Missing
                    && !item.has_futile_deletion
                    && unwanted.contains(&item.key) =>
                {
                    item.state = UndoState::Conflict
                }
                None => {}
            }
        }
    }

    /// The keys to create that a client has tried to delete since the accident. That may have been
    /// deliberate, or a retry by the faulty job.
    pub fn possibly_unwanted(&self) -> impl Iterator<Item = &Bytes> {
        self.items
            .iter()
            .filter(|item| item.state == UndoState::Missing && item.has_futile_deletion)
            .map(|item| &item.key)
    }

    pub fn pending(&self) -> impl Iterator<Item = &UndoItem> {
        self.items.iter().filter(|item| item.state.is_pending())
    }

    pub fn count(&self, state: UndoState) -> usize {
        self.items.iter().filter(|item| item.state == state).count()
    }

    /// The namespaces and CustomResourceDefinitions that the pending keys need, and that this undo
    /// does not write.
    pub(super) fn other_containers(&self) -> BTreeSet<Vec<u8>> {
        let mut containers: BTreeSet<_> = self
            .pending()
            .flat_map(|item| containers_of(&item.key))
            .filter(|key| self.past.state.key(key).is_some())
            .collect();
        for item in self.pending() {
            containers.remove(&item.key[..]);
        }
        containers
    }

    /// A key that shows that the undo starts in the middle of the deletion: one of only marked
    /// keys, or the marked namespace of others. A pod that happened to be stopping shows nothing.
    pub fn starts_too_late_for(&self) -> Option<&Bytes> {
        let past = self.items.iter().filter(|item| item.state != UndoState::Created);
        let mut marked = past.clone().filter(|item| item.wanted.is_marked()).peekable();
        let first = &marked.peek()?.key;
        if marked.clone().count() == past.count() {
            return Some(first);
        }
        let parents: HashSet<_> =
            self.pending().filter_map(|item| directory_name(&item.key)).collect();
        marked
            .map(|item| &item.key)
            .find(|key| parents.contains(name(key)) && directory_name(key) != Some(name(key)))
    }
}
