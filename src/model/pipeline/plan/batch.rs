//! `Batch`: consecutive updates, merged so that the replica can commit them in one transaction.
//! `batch_limits` decides when a batch is full. Pure.

use std::sync::Arc;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{LeaseId, Revision};
use etcd_syncer_base::etcd::range::KeyRange;

use super::new_candidates::NewCandidates;
use super::{Size, Update, UpdateOrigin, Write};
use crate::pipeline::VersionRange;
use crate::pipeline::resolve::{Change, PrimaryState, Value};
use crate::pipeline::scope::Scope;

#[derive(Clone, Debug)]
pub struct Batch {
    pub(super) scope: Arc<Scope>,
    updates: Vec<Update>,
    change: Change,
    size: Size,
    new_candidates: NewCandidates,
    /// Keys with a lease do not have to keep their create revisions.
    pub(super) merges_leased: bool,
    /// The etcd versions that may apply the entry after this batch, if known.
    pub versions: Option<VersionRange>,
    /// Writes that change nothing in the ledger: repairs, and the earlier versions of the keys in a
    /// reconstruction.
    pub repairs: Vec<Write>,
}

impl Batch {
    pub fn new(scope: &Arc<Scope>, updates: impl IntoIterator<Item = Update>) -> Self {
        let mut batch = Self {
            scope: Arc::clone(scope),
            updates: Vec::new(),
            change: Change::default(),
            size: Size::default(),
            new_candidates: NewCandidates::default(),
            merges_leased: false,
            versions: None,
            repairs: Vec::new(),
        };
        updates.into_iter().for_each(|update| batch.add(update));
        batch
    }

    /// The fewest batches for `updates` that keep the order of each lock's candidates.
    pub fn in_lock_order(scope: &Arc<Scope>, updates: Vec<Update>) -> Vec<Self> {
        let mut batches: Vec<Self> = Vec::new();
        for update in updates {
            match batches.last_mut() {
                Some(last) if !last.reorders_a_lock(&update.change, None) => last.add(update),
                Some(_) | None => batches.push(Self::new(scope, [update])),
            }
        }
        batches
    }

    pub fn updates(&self) -> &[Update] {
        &self.updates
    }

    /// The merged change of all updates.
    pub fn change(&self) -> &Change {
        &self.change
    }

    pub fn size(&self) -> Size {
        self.size
    }

    /// The primary's revision after the batch.
    pub fn revision(&self) -> Option<Revision> {
        self.updates.last().map(|last| last.position.revision)
    }

    pub fn writes(&self) -> impl Iterator<Item = Write> + '_ {
        let repairs = self.repairs.iter().cloned();
        self.change.writes(&self.scope).chain(repairs)
    }

    /// True if merging `later` would drop an intermediate state of a key in scope.
    pub(super) fn drops_a_state(&self, later: &Change) -> bool {
        let Change { puts, deletes, .. } = &self.change;
        let is_put_twice = |key: &Bytes| puts.contains_key(key) && self.scope.contains(key);
        later.puts.keys().any(is_put_twice)
            || later.deletes.iter().any(|range| deletes.overlaps(range))
            || self.puts_and_deletes_a_key(later)
    }

    /// True if the batch puts a key in scope that `later` deletes, or the other way round.
    pub(super) fn puts_and_deletes_a_key(&self, later: &Change) -> bool {
        let ours = &self.change;
        let puts = later.puts.keys();
        let deletes = later.deletes.iter();
        let recreated = puts.filter(|key| ours.deletes.contains(key));
        let deleted = deletes.flat_map(|range| ours.puts_in(range).map(|(key, _)| key));
        recreated.chain(deleted).any(|key| self.scope.contains(key))
    }

    /// True if merging `later` would change the order of a lock's candidates in the standby. Those
    /// that no longer exist in `latest` are ignored.
    pub(in crate::pipeline) fn reorders_a_lock(
        &self,
        later: &Change,
        latest: Option<&PrimaryState>,
    ) -> bool {
        self.new_candidates.conflict_with(&self.change, later, &self.scope, latest)
    }

    /// The revision at which an aligned standby must write the batch, if that matters. For log
    /// entries it matters if the last revision created a key with a lease, because locks are
    /// ordered by create revision.
    pub fn needs_revision(&self) -> Option<Revision> {
        let update = self.updates.last()?;
        let last = update.position.revision;
        let is_needed = match update.origin {
            UpdateOrigin::Entry(..) if !self.merges_leased => {
                let updates = self.updates.iter().rev();
                let maker = updates.take_while(|update| update.position.revision == last);
                let mut rows = maker.flat_map(|update| update.change.puts.values());
                rows.any(|row| row.meta.created == last && row.meta.lease != LeaseId(0))
            }
            UpdateOrigin::Entry(..) | UpdateOrigin::Correction => false,
            UpdateOrigin::Installed(_) => !update.is_merged,
            UpdateOrigin::History | UpdateOrigin::Reconstructed | UpdateOrigin::Difference => true,
        };
        is_needed.then_some(last)
    }

    /// # Panics
    /// If `update` is an entry that does not directly follow the previous one.
    pub fn add(&mut self, update: Update) {
        if let (Some(last), UpdateOrigin::Entry(..)) = (self.updates.last(), update.origin) {
            let last = last.position;
            let next = update.position;
            let follows = next.index == last.index.next() && next.revision >= last.revision;
            assert!(follows, "{next:?} follows {last:?}");
        }
        self.size = self.size_with(&update.change);
        self.new_candidates.add(&update.change, &self.scope);
        self.change.merge(&update.change);
        self.updates.push(update);
    }

    /// An upper bound for the size after merging `later`, computed without scanning the whole
    /// batch. Ranges that coalesce are still counted separately.
    pub(super) fn size_with(&self, later: &Change) -> Size {
        let mut size = self.size.and(later.size(&self.scope));
        let mut replaced: Vec<_> =
            later.deletes.iter().flat_map(|range| self.change.puts_in(range)).collect();
        for (key, row) in &later.puts {
            if self.change.deletes.contains(key) {
                // The put splits a range in two.
                size = size.and(Size::of_range(&KeyRange::single(key), &self.scope));
            } else if matches!(row.value, Some(Value::Given(_))) {
                replaced.extend(self.change.puts.get_key_value(key));
            }
        }
        for (key, row) in replaced {
            let freed = Size::of_row(key, row, &self.scope);
            size.ops -= freed.ops;
            size.bytes -= freed.bytes;
        }
        size
    }

    /// Removes and returns the first half. Returns `None` for a single entry, key or user.
    pub fn split_first(&mut self) -> Option<Self> {
        let mut repairs = Vec::new();
        let updates = match self.updates.as_mut_slice() {
            [] if self.repairs.len() < 2 => return None,
            [] => {
                repairs.extend(self.repairs.drain(..self.repairs.len() / 2));
                Vec::new()
            }
            [_] if !self.repairs.is_empty() => {
                repairs.append(&mut self.repairs);
                Vec::new()
            }
            [only] => vec![only.split_first()?],
            _ => self.updates.drain(..self.updates.len() / 2).collect(),
        };
        let rest = Self::new(&self.scope, self.updates.drain(..));
        self.updates = rest.updates;
        self.change = rest.change;
        self.size = rest.size;
        self.new_candidates = rest.new_candidates;
        Some(Self {
            merges_leased: self.merges_leased,
            versions: self.versions,
            repairs,
            ..Self::new(&self.scope, updates)
        })
    }
}
