//! Decides which keys a promotion puts again, because their revisions in the standby differ from
//! the primary's. Pure.
//!
//! With a lower mod revision or version, a stale comparison could succeed. With a higher mod
//! revision that clients have already passed, a resumed watch never reports the key, and the
//! comparison of its client fails forever. A put above all that clients have seen cures both.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::etcd::lock_key::split_key;
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_model::pipeline::resolve::{KeyMeta, PrimaryState};
use etcd_syncer_model::pipeline::scope::Scope;
use itertools::Itertools as _;

use crate::align::keys_behind::IN_ORDER_MAX;
use crate::standby::KeyRevisions;

/// The most puts for one directory that are made in order if the other keys are put in bulk.
const SHORT_QUEUE_MAX: usize = 100;

/// The standby's copies that differ from the primary's keys, by their names on the primary. `None`
/// if the standby lacks the key.
pub(super) type Copies = BTreeMap<Bytes, Option<KeyRevisions>>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Rewrite {
    /// Every key is corrected, and the keys of each directory keep their order by mod revision.
    #[default]
    InOrder,
    /// Every watch is cancelled, so only mod revisions that would match a stale comparison matter,
    /// and the order of short queues.
    InBulk,
}

/// What still differs from the primary after a promotion's puts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct KeyDifferences {
    /// The keys with a lower version.
    pub lower_versions: u64,
    /// The keys that may have another place in the order by mod revision.
    pub reordered_keys: u64,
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
                directories.insert(key.name.slice_ref(split_key(key.name).0));
            }
        }
        for directory in directories.iter().filter(|directory| !directory.is_empty()) {
            self.keep_order(directory, &mut puts);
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

    /// Adds the keys of a directory that an older one would overtake. A queue serves the key with
    /// the lowest mod revision first.
    fn keep_order(self, directory: &Bytes, puts: &mut OrderedPuts<'a>) {
        let range = KeyRange::prefix(directory);
        let keys = self.state.keys_in(&range).filter(|(key, meta)| {
            split_key(key).0 == directory && !self.is_leased(meta) && self.scope.contains(key)
        });
        let mut queue = Vec::from_iter(keys.map(|(key, meta)| (meta.modified, key)));
        queue.sort_unstable();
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
        let (queues, ordered) = self.short_queues();
        for key in self.keys() {
            let is_put = if queues.contains(split_key(key.name).0) {
                ordered.contains_key(&(key.on_primary.modified, key.name))
            } else {
                diff.differences.reordered_keys += u64::from(key.has_other_mod_revision());
                let is_stale = self.matches_stale_comparison(&key);
                diff.bulk_puts.extend(self.scope.to_standby(key.name).filter(|_| is_stale));
                is_stale
            };
            diff.differences.lower_versions += u64::from(key.owed_versions() > is_put.into());
        }
        let names = ordered.into_keys().map(|(_, key)| Bytes::copy_from_slice(key));
        diff.ordered_puts = names.filter_map(|name| self.scope.to_standby(&name)).collect();
        diff.merged_keys = (diff.bulk_puts.len() + diff.ordered_puts.len()) as u64;
        diff
    }

    fn matches_stale_comparison(self, key: &Key<'_>) -> bool {
        let modified = key.copy.modified;
        // A client may associate a lost revision with a lost value of this key.
        let is_lost_revision = self.last < modified && modified <= self.seen;
        !key.is_leased && (modified < key.on_primary.modified || is_lost_revision)
    }

    /// The directories that few puts keep in order, and those puts. The directories with the fewest
    /// differing keys have precedence.
    fn short_queues(self) -> (BTreeSet<&'a [u8]>, OrderedPuts<'a>) {
        let differing = self.keys().filter(Key::has_other_mod_revision);
        let mut directories = differing.into_group_map_by(|key| split_key(key.name).0);
        directories.retain(|name, keys| !name.is_empty() && keys.len() <= SHORT_QUEUE_MAX);
        let mut queues = BTreeSet::new();
        let mut all_puts = OrderedPuts::new();
        for (name, keys) in
            directories.into_iter().sorted_by_key(|(name, keys)| (keys.len(), *name))
        {
            let stale = keys.iter().filter(|key| self.matches_stale_comparison(key));
            let mut puts: OrderedPuts<'a> =
                stale.map(|key| ((key.on_primary.modified, &key.name[..]), 1)).collect();
            self.keep_order(&Bytes::copy_from_slice(name), &mut puts);
            if puts.len() > SHORT_QUEUE_MAX {
                continue;
            }
            if all_puts.len() + puts.len() > IN_ORDER_MAX {
                break;
            }
            queues.insert(name);
            all_puts.extend(puts);
        }
        (queues, all_puts)
    }
}

#[cfg(test)]
mod tests;
