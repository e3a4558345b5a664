//! Tracks the keys whose revisions in the standby differ from the primary's. Only the first update
//! reads all keys, so a switchover does that before it pauses the clients.
//!
//! A key's revisions in the standby change only if the ledger's do, or if another client writes
//! it. The ledger shows the first, and the watermark the second.

use std::sync::Arc;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_model::ledger::checkpoint::{Checkpoint, Merged};
use etcd_syncer_model::pipeline::resolve::{KeyMeta, PrimaryState};
use etcd_syncer_model::pipeline::scope::Scope;
use tokio::sync::Mutex;

use super::revision_diff::{Comparison, Copies, RevisionDiff};
use crate::Watermark;
use crate::keys::key_diff;
use crate::standby::{Failure, KeyRevisions, Standby, read_all_revisions};
use crate::stray::History;

/// Reading a single key takes about as long as reading this many in a page.
const SINGLE_READ_COST: usize = 32;

/// Clones share the result. An update that fails or is cancelled discards it.
#[derive(Clone, Debug, Default)]
pub struct RevisionScan(Arc<Mutex<Option<Scanned>>>);

/// A stream's ledger at one checkpoint. The standby may be further.
#[derive(Clone, Copy)]
pub(super) struct Expected<'a> {
    pub(super) stream: &'a str,
    pub(super) scope: &'a Scope,
    pub(super) checkpoint: &'a Checkpoint,
    pub(super) state: &'a PrimaryState,
}

#[derive(Debug)]
struct Scanned {
    /// Identifies the history, because a new one gets a new ledger.
    digest_key: [u8; 32],
    revision: Revision,
    merged: Option<Merged>,
    /// The standby's watermark before the keys were read.
    watermark: Option<Watermark>,
    differing: Copies,
}

impl RevisionScan {
    /// Compares the standby with the ledger. See [`Comparison`] for `last` and `seen`.
    pub(super) async fn update<S: Standby>(
        &self,
        standby: &mut S,
        expected: Expected<'_>,
        last: Revision,
        seen: Revision,
    ) -> Result<RevisionDiff, Failure> {
        if expected.checkpoint.is_aligned() && expected.checkpoint.merged().is_none() {
            return Ok(RevisionDiff::default());
        }
        let mut kept = self.0.lock().await;
        let mut scanned = Scanned {
            digest_key: expected.checkpoint.ledger.digest_key,
            revision: expected.checkpoint.revision,
            merged: expected.checkpoint.merged(),
            watermark: None,
            differing: Copies::new(),
        };
        let earlier = kept.take();
        if let Some(history) = History::of(standby.client(), expected.stream, expected.scope) {
            scanned.watermark = Some(history.reading().await?.now);
        }
        let earlier = earlier.filter(|earlier| scanned.continues(earlier));
        if let Some(earlier) = earlier
            && let Some(keys) = earlier.keys_to_read(expected)
        {
            scanned.differing = earlier.differing;
            scanned.read_keys(standby, expected, keys).await?;
        } else {
            scanned.read_all(standby, expected).await?;
        }
        let copies = &kept.insert(scanned).differing;
        let Expected { scope, state, .. } = expected;
        Ok(Comparison { copies, scope, state, last, seen }.diff())
    }
}

impl Scanned {
    /// True if only the stream has written since `earlier`, in the same history.
    fn continues(&self, earlier: &Self) -> bool {
        let watermarks = self.watermark.zip(earlier.watermark);
        self.digest_key == earlier.digest_key
            && self.revision >= earlier.revision
            && watermarks.is_some_and(|(now, then)| now.is_clean_since(then))
    }

    /// The keys that may have changed since this scan. `None` if reading all keys is faster.
    fn keys_to_read(&self, expected: Expected<'_>) -> Option<Vec<Bytes>> {
        let state = expected.state;
        let has_merged =
            !expected.checkpoint.is_aligned() || self.merged != expected.checkpoint.merged();
        let is_changed = |meta: &KeyMeta| meta.modified > self.revision;
        // A repair counts as a merge, and can restore a missing key.
        let known = self.differing.iter().filter(|(key, copy)| {
            state.key(key).is_some_and(|meta| copy.is_none() || is_changed(meta))
        });
        let mut keys: Vec<_> = known.map(|(key, _)| key.clone()).collect();
        // Without another merge, a key that was equal has stayed equal.
        if has_merged && expected.checkpoint.revision > self.revision {
            let changed = state.keys().filter(|(key, meta)| {
                is_changed(meta)
                    && expected.scope.contains(key)
                    && !self.differing.contains_key(*key)
            });
            keys.extend(changed.map(|(key, _)| Bytes::copy_from_slice(key)));
        }
        (keys.len() <= state.keys().len() / SINGLE_READ_COST).then_some(keys)
    }

    async fn read_keys<S: Standby>(
        &mut self,
        standby: &mut S,
        Expected { scope, state, .. }: Expected<'_>,
        keys: Vec<Bytes>,
    ) -> Result<(), Failure> {
        let names = keys.iter().filter_map(|key| scope.to_standby(key)).collect();
        self.differing.extend(keys.into_iter().map(|key| (key, None)));
        standby
            .read_each(names, |kv, copy| {
                if let Some(key) = scope.to_primary(&kv.key) {
                    if state.key(&key).is_some_and(|meta| !is_equal(meta, copy)) {
                        self.differing.insert(key, Some(copy));
                    } else {
                        self.differing.remove(&key);
                    }
                }
            })
            .await
    }

    async fn read_all<S: Standby>(
        &mut self,
        standby: &mut S,
        Expected { scope, state, .. }: Expected<'_>,
    ) -> Result<(), Failure> {
        let landmarks = key_diff::landmarks(scope, state);
        let differing = &mut self.differing;
        let missing = |(key, _)| (Bytes::copy_from_slice(key), None);
        for (part, stored) in scope.parts() {
            let mut wanted = state.keys_in(part).peekable();
            let compare = |name: Bytes, copy| {
                let Some(key) = scope.to_primary(&name) else {
                    return;
                };
                while let Some(skipped) = wanted.next_if(|(next, _)| **next < *key) {
                    differing.extend([missing(skipped)]);
                }
                let known = wanted.next_if(|(next, _)| **next == *key);
                if known.is_some_and(|(_, meta)| !is_equal(meta, copy)) {
                    differing.insert(key, Some(copy));
                }
            };
            read_all_revisions(standby, stored, &landmarks, compare).await?;
            differing.extend(wanted.map(missing));
        }
        Ok(())
    }
}

fn is_equal(meta: &KeyMeta, copy: KeyRevisions) -> bool {
    (meta.created, meta.modified, meta.version) == (copy.created, copy.modified, copy.version)
}
