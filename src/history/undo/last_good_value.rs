//! Finds the last good value of each key that a range of revisions has damaged, and whether the key
//! has changed since. Pure.

use std::collections::{HashMap, HashSet};
use std::mem::replace;

use bytes::Bytes;
use etcd_syncer_archive::read::{
    KeyChange, KeyChanges, KeyVersion, Observer, RequestKind, Resumption,
};
use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_kubernetes::{Category, DeletionMark, helm_release_of};

use super::evidence::{Evidence, Replaces};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reverted {
    /// Each deleted or marked key gets the value that it had last.
    #[default]
    Deletions,
    /// Each changed key gets the value that it had before the range.
    Changes,
}

/// Observes the changes from the first revision of the range on.
#[derive(Default)]
pub struct Revert {
    reverted: Reverted,
    last: Revision,
    is_after_range: bool,
    items: Vec<Evidence>,
    indexes: HashMap<Bytes, usize>,
    /// The keys that have changed after their damage, by their index in `items`.
    later: HashMap<usize, Later>,
    /// The keys that the range has created.
    created: HashSet<Bytes>,
    /// Encrypted objects as they were before the range, in which an update may have marked them.
    unmarked: HashMap<Bytes, KeyVersion>,
}

#[derive(Default)]
struct Later {
    exists: bool,
    was_repaired: bool,
}

impl Observer for Revert {
    fn observe(&mut self, changes: &KeyChanges) -> Result<(), Fatal> {
        self.is_after_range |= changes.revision > self.last;
        for change in &changes.keys {
            if let Some(&index) = self.indexes.get(&change.key) {
                let item = &mut self.items[index];
                item.note_holder(change);
                let is_finalized = matches!(item.replaces, Replaces::MarkedValue(_))
                    && change.after.is_none_or(KeyVersion::is_marked)
                    && !self.later.contains_key(&index);
                if is_finalized || self.reverted == Reverted::Changes && !self.is_after_range {
                    item.replaces = result_of(change);
                    item.bad_write = change.after;
                    continue;
                }
                let later = self.later.entry(index).or_default();
                later.exists = change.after.is_some();
                later.was_repaired |= result_of(change) == Replaces::Value(item.wanted.digest);
            }
            match self.reverted {
                _ if self.is_after_range => {}
                Reverted::Deletions => self.note_deletion(change, changes.request),
                Reverted::Changes => self.add(change, change.before),
            }
        }
        if let Some(key) = changes.possible_release() {
            self.note_release(key);
        }
        Ok(())
    }

    fn observe_futile_deletion(&mut self, key: &Bytes) {
        self.note_release(key);
        if let Some(index) = self.indexes.get(key) {
            self.items[*index].has_futile_deletion = true;
        }
    }

    fn resume(&mut self, resumption: &Resumption<'_>) {
        // Another timeline may use the same revisions again.
        self.is_after_range = true;
        for change in resumption.rolled_back {
            let Some(index) = self.indexes.get(&change.key) else {
                continue;
            };
            let item = &mut self.items[*index];
            // The cluster is back in the middle of the deletion, and will finish it again.
            let is_unfinished = item.replaces == Replaces::Absence
                && change
                    .after
                    .is_some_and(|after| after.is_marked() && after.created == item.wanted.created);
            if is_unfinished {
                item.replaces = result_of(change);
            }
            if is_unfinished || change.before.is_some() {
                self.later.remove(index);
            }
        }
    }
}

impl Revert {
    pub fn new(reverted: Reverted, last: Revision) -> Self {
        Self { reverted, last, ..Self::default() }
    }

    /// Observes only what has happened to these keys of a past state, such as a lock's release.
    pub(super) fn following(items: Vec<Evidence>) -> Self {
        let locks = items.iter().zip(0..).filter(|(item, _)| item.may_be_lock());
        let indexes = locks.map(|(item, index)| (item.key.clone(), index)).collect();
        Self { items, indexes, ..Self::new(Reverted::Deletions, Revision(0)) }
    }

    pub fn into_items(mut self) -> Vec<Evidence> {
        for (index, later) in self.later {
            let item = &mut self.items[index];
            item.was_recreated = later.exists && item.replaces == Replaces::Absence;
            // The undo of a later accident may have brought the bad value back.
            let is_still_bad = !later.was_repaired && matches!(item.replaces, Replaces::Value(_));
            if !is_still_bad && item.replaces != Replaces::Anything {
                item.replaces = Replaces::Nothing;
            }
        }
        self.items.retain_mut(|item| {
            !self.created.contains(&item.key)
                || matches!(replace(&mut item.replaces, Replaces::Created), Replaces::Value(_))
        });
        self.items
    }

    fn note_release(&mut self, key: &Bytes) {
        if let Some(index) = self.indexes.get(key) {
            self.items[*index].may_be_released = true;
        }
    }

    fn note_deletion(&mut self, change: &KeyChange, request: RequestKind) {
        if change.after.is_none() || change.adds_mark() {
            let unmarked = self.unmarked.remove(&change.key);
            if request == RequestKind::LeaseEnd {
                return;
            }
            self.add(change, unmarked.or(change.before));
            // Helm always marks its record first.
            let is_guess = unmarked.is_some() && helm_release_of(&change.key).is_none();
            if let Some(index) = self.indexes.get(&change.key).filter(|_| is_guess) {
                self.items[*index].skipped_update = change.before.map(|last| last.modified);
            }
        } else if let Some((before, after)) = change.before.zip(change.after)
            && after.mark == DeletionMark::Hidden
        {
            self.unmarked.entry(change.key.clone()).or_insert(before);
        }
    }

    fn add(&mut self, change: &KeyChange, good: Option<KeyVersion>) {
        let Some(mut version) = good.or(change.after) else {
            return;
        };
        // A Job that was unfinished at its deletion cannot have finished since.
        if self.reverted == Reverted::Deletions && version.category == Category::UnfinishedJob {
            version.category = Category::Data;
        }
        let mut item = Evidence::new(change.key.clone(), version, result_of(change));
        item.note_holder(change);
        item.bad_write = change.after;
        if good.is_none() {
            self.created.insert(change.key.clone());
        }
        let index = *self.indexes.entry(change.key.clone()).or_insert(self.items.len());
        self.later.remove(&index);
        match self.items.get_mut(index) {
            Some(earlier) => *earlier = item,
            None => self.items.push(item),
        }
    }
}

fn result_of(change: &KeyChange) -> Replaces {
    match change.after {
        None => Replaces::Absence,
        Some(after) if after.is_marked() => Replaces::MarkedValue(after.digest),
        Some(after) => Replaces::Value(after.digest),
    }
}
