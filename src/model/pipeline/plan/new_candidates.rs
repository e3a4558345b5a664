//! Tracks the candidates of locks and elections that a batch creates, so that the batch ends before
//! it would change their order. Pure.
//!
//! All keys that one transaction creates get the same create revision, and each such candidate
//! would take itself for the holder. A key that one batch deletes and creates again keeps its old
//! create revision, and would overtake the candidates that have waited longer.
//!
//! A candidate that a later entry of the backlog deletes needs no place. If a failover precedes
//! that entry, the promotion restores the order.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use etcd_syncer_base::etcd::lock_key::lock_of;

use crate::pipeline::resolve::{Change, PrimaryState, Row};
use crate::pipeline::scope::Scope;

/// The candidates of each lock.
#[derive(Clone, Debug, Default)]
pub(super) struct NewCandidates(BTreeMap<Bytes, BTreeSet<Bytes>>);

struct Candidate<'a> {
    lock: Bytes,
    key: &'a Bytes,
    row: &'a Row,
}

impl NewCandidates {
    pub(super) fn add(&mut self, later: &Change, scope: &Scope) {
        for Candidate { lock, key, .. } in created_by(later, scope) {
            self.0.entry(lock).or_default().insert(key.clone());
        }
    }

    /// True if the standby would get another order of some lock's candidates if `later` were merged
    /// into the batch, whose change so far is `batch`. With `latest`, only the candidates that
    /// still exist in that state count.
    pub(super) fn conflict_with(
        &self,
        batch: &Change,
        later: &Change,
        scope: &Scope,
        latest: Option<&PrimaryState>,
    ) -> bool {
        let survives = |key: &Bytes, row: &Row| {
            let created = row.meta.created;
            latest.is_none_or(|state| state.key(key).is_some_and(|meta| meta.created == created))
        };
        let is_rival = |key: &Bytes| batch.puts.get(key).is_some_and(|row| survives(key, row));
        created_by(later, scope).any(|Candidate { lock, key, row }| {
            let mut others = self.0.get(&lock).into_iter().flatten();
            survives(key, row) && (batch.deletes.contains(key) || others.any(is_rival))
        })
    }
}

fn created_by<'a>(change: &'a Change, scope: &'a Scope) -> impl Iterator<Item = Candidate<'a>> {
    change.puts.iter().filter_map(|(key, row)| {
        let lock = key.slice_ref(lock_of(key, row.meta.lease)?);
        let is_created = row.meta.created == row.meta.modified && row.value.is_some();
        (is_created && scope.contains(key)).then_some(Candidate { lock, key, row })
    })
}
