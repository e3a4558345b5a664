//! Collects each deleted key of a history. Pure.

use std::collections::{HashMap, HashSet};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use etcd_syncer_archive::read::{
    KeyChange, KeyChanges, KeyVersion, KeyVersions, Observer, Resumption,
};
use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_model::pipeline::resolve::Digest;

use super::activity::Request;
use super::encrypted::EncryptedUpdates;
use super::folded::RoutineSums;
use super::removal::{Removal, Replacement};
use crate::key_path::collection;

/// How many removals are collected at least before the routine ones are folded.
const FOLDED_EVERY: usize = 10_000;
const AGE_PRECISION: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub struct Removals {
    /// In log order, without those in `folded`.
    pub(super) all: Vec<Removal>,
    pub(super) folded: RoutineSums,
    /// The length of `all` after the last folding.
    unfolded: usize,
    /// Routine deletions before this time are not counted.
    since: Timestamp,
    /// Deleted keys that were marked before the log that was read.
    pub marked_earlier: usize,
    /// The index in `all` of each key that is missing or marked.
    missing: HashMap<Bytes, usize>,
    /// The index in `all` of each key whose last creation has replaced a deleted value.
    replaced: HashMap<Bytes, usize>,
    stretch: Stretch,
    /// The updates of each stretch that has ended, by its number.
    earlier_updates: Vec<EncryptedUpdates>,
    clock: Clock,
}

/// What is known of the log since its last interruption.
#[derive(Debug, Default)]
struct Stretch {
    last_creations: HashMap<Vec<u8>, Revision>,
    encrypted: EncryptedUpdates,
}

/// Samples from which a key's age follows. They outlast a move, which keeps the revisions.
#[derive(Debug, Default)]
struct Clock {
    samples: Vec<Sample>,
    /// The highest revision that was seen.
    reached: Revision,
    resumed: Timestamp,
}

#[derive(Debug)]
struct Sample {
    revision: Revision,
    time: Timestamp,
}

impl Clock {
    fn resume(&mut self, keys: &KeyVersions, time: Timestamp) {
        let revision = Revision(self.reached.0 + 1);
        self.samples.push(Sample { revision, time });
        self.resumed = time;
        let creations = keys.values().map(|version| version.created);
        self.reached = creations.fold(self.reached, Revision::max);
    }

    fn note(&mut self, revision: Revision, time: Timestamp) {
        if revision <= self.reached {
            // Another timeline uses the same revisions again.
            self.samples.clear();
        }
        self.reached = revision;
        let last = self.samples.last();
        if last.is_none_or(|sample| time.since(sample.time) >= AGE_PRECISION) {
            self.samples.push(Sample { revision, time });
        }
    }

    fn time_of(&self, revision: Revision) -> Timestamp {
        let earlier = self.samples.partition_point(|sample| sample.revision <= revision);
        self.samples[..earlier].last().map_or(self.resumed, |sample| sample.time)
    }
}

impl Observer for Removals {
    fn resume(&mut self, resumption: &Resumption<'_>) {
        let keys = resumption.keys;
        if !resumption.is_continuous {
            let ended = std::mem::take(&mut self.stretch);
            self.earlier_updates.push(ended.encrypted);
        }
        self.clock.resume(keys, resumption.time);
        // A key whose repair was lost is missing again.
        let lost = resumption.rolled_back.iter().filter(|change| change.after.is_none());
        let mut lost: HashSet<_> = lost.map(|change| &change.key).collect();
        for (index, removal) in self.all.iter_mut().enumerate().rev() {
            if lost.remove(&removal.key) {
                removal.replacement = None;
                self.missing.insert(removal.key.clone(), index);
            }
        }
        self.missing.retain(|key, index| {
            let is_missing = keys.get(key).is_none_or(|version| version.is_marked());
            self.all[*index].is_missing = is_missing;
            is_missing
        });
    }

    fn observe(&mut self, changes: &KeyChanges) -> Result<(), Fatal> {
        let request = Request::of(changes);
        self.clock.note(request.revision, request.time);
        let is_expected = changes.is_expected();
        for change in &changes.keys {
            match (change.before, change.after) {
                // An undo would leave these keys to Kubernetes.
                (_, after) if change.is_background() && after.is_none_or(KeyVersion::is_marked) => {
                    self.stretch.encrypted.take(&change.key, &request);
                }
                (Some(before), None) if before.is_marked() => match self.missing.get(&change.key) {
                    Some(index) => {
                        self.all[*index].ended.get_or_insert(request.revision);
                    }
                    None => self.marked_earlier += 1,
                },
                (Some(before), None) if !is_expected => {
                    self.add(change, before, &request);
                }
                (_, None) => drop(self.stretch.encrypted.take(&change.key, &request)),
                (Some(before), _) if change.adds_mark() => self.add(change, before, &request),
                (_, Some(after)) if after.is_marked() => {
                    if let Some(index) = self.missing.get(&change.key) {
                        self.all[*index].last_update = request.revision;
                    }
                }
                (_, Some(after)) => self.note_put(change, after, &request),
            }
        }
        if self.all.len() > 2 * self.unfolded + FOLDED_EVERY {
            self.fold();
        }
        Ok(())
    }
}

impl Removals {
    pub fn since(since: Timestamp) -> Self {
        Self { since, ..Self::default() }
    }

    fn fold(&mut self) {
        let is_kept = self.folded.fold(&self.all, self.since);
        let kept = Vec::from_iter((0..is_kept.len()).filter(|index| is_kept[*index]));
        for indexes in [&mut self.missing, &mut self.replaced] {
            indexes.retain(|_, index| kept.binary_search(index).map(|new| *index = new).is_ok());
        }
        let mut is_kept = is_kept.into_iter();
        self.all.retain(|_| is_kept.next() == Some(true));
        self.unfolded = self.all.len();
    }

    fn note_put(&mut self, change: &KeyChange, after: KeyVersion, request: &Rc<Request>) {
        if let Some(index) = self.missing.remove(&change.key) {
            self.all[index].is_missing = false;
            self.all[index].ended.get_or_insert(request.revision);
            // An object that has only lost its mark has a new generation, but no other content.
            if change.before.is_none() {
                self.note_value(index, after.digest, Replacement::Created);
            }
        } else if let Some(&index) = self.replaced.get(&change.key)
            && change.before.is_none_or(|before| before.digest != after.digest)
        {
            self.note_value(index, after.digest, Replacement::ChangedAgain);
        }
        if change.before.is_none() {
            self.stretch.last_creations.insert(collection(&change.key), request.revision);
        }
        self.stretch.encrypted.note_put(change, request);
    }

    fn note_value(&mut self, index: usize, value: Digest, replacement: Replacement) {
        let removal = &mut self.all[index];
        let differs = removal.value.is_some_and(|deleted| deleted != value);
        removal.replacement = differs.then_some(replacement);
        if differs {
            self.replaced.insert(removal.key.clone(), index);
        } else {
            self.replaced.remove(&removal.key);
        }
    }

    pub(super) fn encrypted_updates(&self, stretch: usize) -> &EncryptedUpdates {
        self.earlier_updates.get(stretch).unwrap_or(&self.stretch.encrypted)
    }

    fn add(&mut self, change: &KeyChange, before: KeyVersion, request: &Rc<Request>) {
        let stretch = &mut self.stretch;
        let possible_marks = stretch.encrypted.take(&change.key, request);
        let last_creation = stretch.last_creations.get(&collection(&change.key));
        self.missing.insert(change.key.clone(), self.all.len());
        self.all.push(Removal {
            key: change.key.clone(),
            request: Rc::clone(request),
            ended: change.after.is_none().then_some(request.revision),
            last_update: request.revision,
            stretch: self.earlier_updates.len(),
            created: before.created,
            age: request.time.since(self.clock.time_of(before.created)),
            last_creation: last_creation.copied().unwrap_or_default(),
            possible_marks,
            value: (before.lease.0 == 0).then_some(before.digest),
            replacement: None,
            is_missing: true,
            is_kubernetes: before.is_kubernetes,
            is_newest_record: stretch.encrypted.is_newest_record(&change.key),
        });
    }
}
