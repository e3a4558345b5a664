//! Decides which keys a promotion puts again, because their revisions in the standby differ from
//! the primary's. Pure.
//!
//! With a lower mod revision or version, a stale comparison could succeed. With a higher mod
//! revision that clients have already passed, a resumed watch never reports the key, and the
//! comparison of its client fails forever. A put above all that clients have seen cures both.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::etcd::lock_key::{ORDERED_KEYS_MAX, is_lock_key, split_key};
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_model::pipeline::resolve::{KeyMeta, PrimaryState};
use etcd_syncer_model::pipeline::scope::Scope;
use itertools::Itertools as _;

use crate::standby::KeyRevisions;

/// A promotion writes up to this many puts in order, which takes about a second.
const IN_ORDER_MAX: usize = 1_000;

/// The standby's copies that differ from the primary's keys, by their names on the primary. `None`
/// if the standby lacks the key.
pub(super) type Copies = BTreeMap<Bytes, Option<KeyRevisions>>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Rewrite {
    /// Every key is corrected, and the keys of each directory keep their order by mod revision.
    #[default]
    InOrder,
    /// Every watch is cancelled, so only mod revisions that would match a stale comparison matter,
    /// and the order of directories up to [`ORDERED_KEYS_MAX`]. Versions are not corrected.
    InBulk,
}

/// What still differs from the primary after a promotion's puts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct KeyDifferences {
    /// The keys with a lower version.
    pub lower_versions: u64,
    /// The keys with an earlier create revision, which may be that of a former owner.
    pub earlier_creations: u64,
    /// The keys that may have another place in their directory, by mod or by create revision.
    pub reordered_keys: u64,
}

impl KeyDifferences {
    pub fn is_empty(self) -> bool {
        self == Self::default()
    }
}

#[derive(Debug, Default)]
pub(crate) struct RevisionDiff {
    /// The standby names of the keys that are put first, in any order.
    pub(crate) bulk_puts: Vec<Bytes>,
    /// The standby name of the key of each further put, in order.
    pub(crate) ordered_puts: Vec<Bytes>,
    pub(crate) rewrite: Rewrite,
    /// The keys that are put again, or that have another create revision or version.
    pub(crate) merged_keys: u64,
    pub(crate) differences: KeyDifferences,
    /// The leased keys with a different create revision. etcd's locks and elections are ordered by
    /// create revision.
    pub(crate) misaligned_leased_keys: Vec<Bytes>,
}

/// A stream's keys on both sides.
#[derive(Clone, Copy)]
pub(super) struct Comparison<'a> {
    pub(super) copies: &'a Copies,
    pub(super) scope: &'a Scope,
    pub(super) state: &'a PrimaryState,
    /// The last revision that the standby has replicated.
    pub(super) last: Revision,
    /// The highest revision that clients have seen.
    pub(super) seen: Revision,
}

/// A key that exists on both sides.
struct Key<'a> {
    name: &'a Bytes,
    on_primary: &'a KeyMeta,
    copy: KeyRevisions,
    /// Attaching the key to its lease is a put too.
    is_leased: bool,
}

/// The number of puts for each key, in the order of the mod revisions on the primary.
type OrderedPuts<'a> = BTreeMap<(Revision, &'a [u8]), usize>;

impl Key<'_> {
    fn owed_versions(&self) -> usize {
        let owed = self.on_primary.version - self.copy.version - i64::from(self.is_leased);
        usize::try_from(owed).unwrap_or(0)
    }

    fn directory(&self) -> Bytes {
        self.name.slice_ref(split_key(self.name).0)
    }

    fn has_other_mod_revision(&self) -> bool {
        !self.is_leased && self.copy.modified != self.on_primary.modified
    }
}

impl<'a> Comparison<'a> {
    pub(super) fn diff(self) -> RevisionDiff {
        let mut diff = self.in_order().unwrap_or_else(|| self.in_bulk());
        let misaligned =
            |key: &Key<'_>| key.is_leased && key.copy.created != key.on_primary.created;
        diff.misaligned_leased_keys =
            self.keys().filter(misaligned).map(|key| key.name.clone()).collect();
        let earlier = self.keys().filter(|key| key.copy.created < key.on_primary.created);
        diff.differences.earlier_creations = earlier.count() as u64;
        // Finding more would only repeat what the other differences say.
        if diff.differences.is_empty() {
            let later = self.keys().filter(|key| key.copy.created > key.on_primary.created);
            let directories = BTreeSet::from_iter(later.map(|key| key.directory()));
            let overtaking = directories.iter().map(|directory| self.overtaking_keys(directory));
            diff.differences.reordered_keys = overtaking.sum();
        }
        diff
    }

    fn keys(self) -> impl Iterator<Item = Key<'a>> {
        self.copies.iter().filter_map(move |(name, copy)| {
            let on_primary = self.state.key(name)?;
            Some(Key { name, on_primary, copy: (*copy)?, is_leased: self.is_leased(on_primary) })
        })
    }

    fn is_leased(self, meta: &KeyMeta) -> bool {
        self.state.lease(meta.lease).is_some()
    }

    /// `None` if that takes too many puts.
    fn in_order(self) -> Option<RevisionDiff> {
        let mut puts = OrderedPuts::new();
        let mut directories = BTreeSet::new();
        let mut with_other_history = 0;
        let mut work = 0;
        for key in self.keys() {
            let is_stale = key.has_other_mod_revision() && key.copy.modified <= self.seen;
            let count = key.owed_versions().max(is_stale.into());
            if count > 0 {
                puts.insert((key.on_primary.modified, key.name), count);
            } else if !key.has_other_mod_revision() {
                with_other_history += usize::from(!key.is_leased);
                continue;
            }
            work += count.max(1);
            if work > IN_ORDER_MAX {
                return None;
            }
            if !key.is_leased {
                directories.insert(key.directory());
            }
        }
        for directory in directories.iter().filter(|directory| !directory.is_empty()) {
            self.keep_order(&self.queue(directory), &mut puts);
            if puts.values().sum::<usize>() > IN_ORDER_MAX {
                return None;
            }
        }
        let merged_keys = (puts.len() + with_other_history) as u64;
        let repeated =
            puts.into_iter().flat_map(|((_, key), count)| std::iter::repeat_n(key, count));
        let names = repeated.filter_map(|key| self.scope.to_standby(&Bytes::copy_from_slice(key)));
        Some(RevisionDiff { ordered_puts: names.collect(), merged_keys, ..RevisionDiff::default() })
    }

    fn keys_in(self, directory: &Bytes) -> Vec<(&'a [u8], &'a KeyMeta)> {
        let is_inside = |key: &[u8]| split_key(key).0 == directory && self.scope.contains(key);
        self.state.keys_in(&KeyRange::prefix(directory)).filter(|(key, _)| is_inside(key)).collect()
    }

    /// How many keys of a directory the standby has created before an older one. The promotion
    /// orders the candidates of locks itself.
    fn overtaking_keys(self, directory: &Bytes) -> u64 {
        let mut keys = self.keys_in(directory);
        keys.retain(|(key, meta)| {
            !is_lock_key(key, meta.lease) && (!directory.is_empty() || self.is_leased(meta))
        });
        keys.sort_unstable_by_key(|(_, meta)| meta.created);
        let mut count = 0;
        // The highest create revision in the standby among the older keys. Leased keys must not
        // even share one, because each would take itself for the leader of an election.
        let mut latest = (Revision(0), false);
        for peers in keys.chunk_by(|(_, one), (_, next)| one.created == next.created) {
            let earlier = latest;
            for &(key, meta) in peers {
                let copy = self.copies.get(key).copied().flatten();
                let created = copy.map_or(meta.created, |copy| copy.created);
                let is_leased = self.is_leased(meta);
                count += u64::from(created < earlier.0 || is_leased && earlier == (created, true));
                latest = latest.max((created, is_leased));
            }
        }
        count
    }

    /// The keys of a directory that have no lease, in the order in which a queue serves them.
    fn queue(self, directory: &Bytes) -> Vec<(Revision, &'a [u8])> {
        let keys = self.keys_in(directory).into_iter().filter(|(_, meta)| !self.is_leased(meta));
        keys.map(|(key, meta)| (meta.modified, key)).sorted_unstable().collect()
    }

    /// Adds the keys of a queue that an older one would overtake.
    fn keep_order(self, queue: &[(Revision, &'a [u8])], puts: &mut OrderedPuts<'a>) {
        // The highest mod revision in the standby among the older keys.
        let mut latest = Revision(0);
        for peers in queue.chunk_by(|(one, _), (next, _)| one == next) {
            let earlier = latest;
            for &(on_primary, key) in peers {
                let copy = self.copies.get(key).copied().flatten();
                let in_standby = copy.map_or(on_primary, |copy| copy.modified);
                if in_standby <= earlier || puts.contains_key(&(on_primary, key)) {
                    puts.entry((on_primary, key)).or_insert(1);
                    latest = Revision(i64::MAX);
                }
                latest = latest.max(in_standby);
            }
        }
    }

    fn in_bulk(self) -> RevisionDiff {
        let mut diff = RevisionDiff { rewrite: Rewrite::InBulk, ..RevisionDiff::default() };
        let mut ordered = OrderedPuts::new();
        let differing = self.keys().filter(Key::has_other_mod_revision);
        for (directory, keys) in differing.into_group_map_by(Key::directory) {
            let stale = keys.iter().filter(|key| self.matches_stale_comparison(key));
            let may_order = !directory.is_empty() && keys.len() <= ORDERED_KEYS_MAX;
            let queue = may_order.then(|| self.queue(&directory));
            if let Some(queue) = queue.filter(|queue| queue.len() <= ORDERED_KEYS_MAX) {
                ordered.extend(stale.map(|key| ((key.on_primary.modified, &key.name[..]), 1)));
                self.keep_order(&queue, &mut ordered);
            } else {
                diff.bulk_puts.extend(stale.filter_map(|key| self.scope.to_standby(key.name)));
                diff.differences.reordered_keys += keys.len() as u64;
            }
        }
        diff.bulk_puts.sort_unstable();
        let has_lower_version = |key: &Key<'_>| {
            let is_put = self.matches_stale_comparison(key)
                || ordered.contains_key(&(key.on_primary.modified, key.name));
            key.owed_versions() > is_put.into()
        };
        diff.differences.lower_versions = self.keys().filter(has_lower_version).count() as u64;
        let names = ordered.into_keys().map(|(_, key)| Bytes::copy_from_slice(key));
        diff.ordered_puts = names.filter_map(|name| self.scope.to_standby(&name)).collect();
        diff.merged_keys = (diff.bulk_puts.len() + diff.ordered_puts.len()) as u64;
        diff
    }

    fn matches_stale_comparison(self, key: &Key<'_>) -> bool {
        let modified = key.copy.modified;
        // A client may associate a lost revision with a lost value of this key.
        let is_lost_revision = self.last < modified && modified <= self.seen;
        key.has_other_mod_revision() && (modified < key.on_primary.modified || is_lost_revision)
    }
}

#[cfg(test)]
mod tests;
