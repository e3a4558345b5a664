//! The step of a promotion that gives each lock's candidates the primary's order, so that no lock
//! or election gets two holders.
//!
//! Only a new key gets a new create revision, and one transaction cannot delete and create the same
//! key. The value is therefore kept in a reserved key meanwhile, from which a repeated or an
//! aborted promotion restores the candidate.

use std::collections::BTreeMap;

use bytes::Bytes;
use etcd_syncer_base::etcd::pager::Landmarks;
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_model::pipeline::plan::Write;
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_model::pipeline::resolve::PrimaryState;
use etcd_syncer_model::pipeline::scope::Scope;

use super::Promoting;
use super::lock_order::{ContendedLocks, LockOrder};
use crate::WriteError;
use crate::standby::{Failure, KeyValue, Leases, Pages, Standby};

/// The candidates that one transaction deletes.
const KEYS_AT_ONCE: usize = 500;

/// Reads the candidates of the locks that have waiters, and compares their order with `state`.
pub(super) async fn read_lock_order(
    standby: &mut impl Standby,
    state: &PrimaryState,
    scope: &Scope,
) -> Result<LockOrder, Failure> {
    let locks = ContendedLocks::of(state, scope);
    let keys = locks.keys();
    let landmarks = Landmarks::of(keys.iter().copied()).renamed(|key| scope.to_standby(key));
    let ranges = state.ranges_of(keys.into_iter());
    let ranges = ranges.iter().flat_map(|range| scope.ranges_to_standby(range));
    let parts = Vec::from_iter(ranges.flat_map(|range| landmarks.split(&range)));
    let mut created = BTreeMap::new();
    for part in parts {
        for (name, revisions) in standby.read_public_revisions(&part).await? {
            created.extend(scope.to_primary(&name).map(|key| (key, revisions.created)));
        }
    }
    Ok(locks.compare(&created))
}

impl<S: Standby + Leases> Promoting<S> {
    /// Creates misplaced candidates again, in the primary's order, and returns their number. Must
    /// follow [`Self::rewrite_keys`], and precede the compaction.
    pub async fn restore_lock_order(&mut self) -> Result<usize, WriteError> {
        let is_aligned = self.record.checkpoint.is_aligned();
        if self.is_resumed {
            self.restore_saved_candidates().await?;
        } else if is_aligned && self.record.strayed_keys == 0 {
            return Ok(0);
        }
        // Reclaiming can create keys, so it must not come later.
        self.reclaim_keys().await?;
        let order = self
            .retry(async |this| {
                read_lock_order(this.writer.standby(), &this.state, &this.scope).await
            })
            .await?;
        self.create_again(&order.misplaced).await?;
        if is_aligned {
            self.lost_locks = order.lost_with(std::mem::take(&mut self.lost_locks));
            self.record.strayed_keys = self.lost_locks.len() as u64;
        }
        if order.misleads_waiters {
            // The compaction past the merged revisions then cancels every watch.
            let checkpoint = &mut self.record.checkpoint;
            checkpoint.note_merged(checkpoint.revision, checkpoint.revision.0 + 1);
        }
        Ok(order.misplaced.iter().map(Vec::len).sum())
    }

    /// Each transaction creates the keys that the previous one has deleted, and deletes the next.
    async fn create_again(&mut self, rounds: &[Vec<Bytes>]) -> Result<(), WriteError> {
        let keys = rounds.iter().flatten();
        let names = Vec::from_iter(keys.filter_map(|key| self.scope.to_standby(key)));
        let mut values = self.read_by_name(&names).await?;
        let mut writes = Vec::new();
        let mut transactions = Vec::new();
        for part in rounds.iter().flat_map(|round| round.chunks(KEYS_AT_ONCE)) {
            let mut creations = Vec::new();
            let names = part.iter().filter_map(|key| self.scope.to_standby(key));
            for KeyValue { key, value, .. } in names.filter_map(|name| values.remove(&name)) {
                // An oversized transaction is split, so the value is saved before the deletion.
                writes.push(Write::put(self.saved_key(&key), value.clone()));
                writes.push(Write::Delete(KeyRange::single(&key)));
                creations.extend(self.creation(key, value));
            }
            transactions.push(std::mem::replace(&mut writes, creations));
        }
        transactions.push(writes);
        self.write_repairs_in_order(&transactions).await
    }
}

impl<S: Standby> Promoting<S> {
    /// Creates the candidates that an interrupted promotion has left deleted.
    pub(super) async fn restore_saved_candidates(&mut self) -> Result<(), WriteError> {
        let range = reserved::saved_candidates(&self.stream);
        let prefix_len = range.start().len();
        let mut pages = Pages::new(range, Landmarks::unavailable());
        while !pages.is_finished() {
            let page = self.retry(async |this| pages.next(this.standby()).await).await?;
            let creations = page
                .into_iter()
                .flat_map(|saved| self.creation(saved.key.slice(prefix_len..), saved.value));
            self.write_repairs(creations.collect()).await?;
        }
        Ok(())
    }

    fn creation(&self, name: Bytes, value: Bytes) -> [Write; 2] {
        let saved = KeyRange::single(&self.saved_key(&name));
        [Write::put(name, value), Write::Delete(saved)]
    }

    fn saved_key(&self, name: &[u8]) -> Bytes {
        let range = reserved::saved_candidates(&self.stream);
        [range.start(), name].concat().into()
    }
}
