//! Tracks the candidates of locks and elections that a batch creates, so that the batch ends before
//! it would change their order. Pure.
//!
//! All keys that one transaction creates get the same create revision, and each such candidate
//! would take itself for the holder. A key that one batch deletes and creates again keeps its old
//! create revision, and would overtake the candidates that have waited longer.

use std::collections::BTreeMap;

use bytes::Bytes;
use etcd_syncer_base::etcd::lock_key::lock_of;

use crate::pipeline::resolve::Change;
use crate::pipeline::scope::Scope;

/// For each lock, the candidates of the latest revision that has created any.
#[derive(Clone, Debug, Default)]
pub(super) struct NewCandidates(BTreeMap<Bytes, Vec<Bytes>>);

struct Candidate<'a> {
    lock: Bytes,
    key: &'a Bytes,
}

impl NewCandidates {
    pub(super) fn add(&mut self, later: &Change, scope: &Scope) {
        let mut added = BTreeMap::<Bytes, Vec<Bytes>>::new();
        for Candidate { lock, key } in created_by(later, scope) {
            added.entry(lock).or_default().push(key.clone());
        }
        self.0.extend(added);
    }

    /// True if the standby would get another order of some lock's candidates if `later` were merged
    /// into the batch, whose change so far is `batch`.
    pub(super) fn conflict_with(&self, batch: &Change, later: &Change, scope: &Scope) -> bool {
        created_by(later, scope).any(|Candidate { lock, key }| {
            let mut rivals = self.0.get(&lock).into_iter().flatten();
            batch.deletes.contains(key) || rivals.any(|rival| batch.puts.contains_key(rival))
        })
    }
}

fn created_by<'a>(change: &'a Change, scope: &'a Scope) -> impl Iterator<Item = Candidate<'a>> {
    change.puts.iter().filter_map(|(key, row)| {
        let lock = key.slice_ref(lock_of(key, row.meta.lease)?);
        let is_created = row.meta.created == row.meta.modified && row.value.is_some();
        (is_created && scope.contains(key)).then_some(Candidate { lock, key })
    })
}
