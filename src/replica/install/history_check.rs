//! Checks, before an installation, that a snapshot belongs to the history that the standby has
//! replicated. Pure.
//!
//! etcd-syncer's reserved keys are excluded: a primary that used to be a standby has some, and they
//! are never replicated.

use std::collections::BTreeMap;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_model::pipeline::history::{Comparison, History};
use etcd_syncer_model::pipeline::resolve::{KeyMeta, PrimaryState};
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_model::snapshot::bbolt::PageSource;
use etcd_syncer_model::snapshot::{self, Contents, DatabaseError};
use itertools::{EitherOrBoth, merge_join_by};

/// A write on which two states disagree.
#[derive(Debug)]
pub struct DivergentWrite {
    pub key: Bytes,
    pub revision: Revision,
}

/// The first of the `later` keys that existed at revision `replicated`, but is missing or different
/// in `before`, the state at that revision. Only keys in `known` are checked.
pub fn contradiction<'a>(
    mut later: impl Iterator<Item = (&'a [u8], KeyMeta)>,
    before: &PrimaryState,
    replicated: Revision,
    known: &Scope,
) -> Option<DivergentWrite> {
    let is_different = |key: &[u8], meta: &KeyMeta| {
        Comparison::SameCluster.of_key(meta, before.key(key), replicated) == History::Different
    };
    let (key, meta) = later.find(|(key, meta)| known.contains(key) && is_different(key, meta))?;
    let revision = if meta.modified <= replicated { meta.modified } else { meta.created };
    Some(DivergentWrite { key: Bytes::copy_from_slice(key), revision })
}

/// The first key of `before` that never existed in the snapshot's history: the revision that wrote
/// the key is not compacted, and does not contain the key.
pub(super) fn never_written(
    source: &impl PageSource,
    snapshot: &Contents,
    before: &PrimaryState,
    known: &Scope,
) -> Result<Option<DivergentWrite>, DatabaseError> {
    // An empty etcd cluster starts at revision 1, which writes no key.
    let history = snapshot.compaction.revision().0.max(1) + 1..=snapshot.revision.0;
    let pairs =
        merge_join_by(before.keys(), snapshot.keys.iter(), |(key, _), live| (*key).cmp(live.key));
    let mut gone: BTreeMap<Bytes, Revision> = pairs
        .filter_map(EitherOrBoth::just_left)
        .filter(|(key, meta)| history.contains(&meta.modified.0) && known.contains(key))
        .map(|(key, meta)| (Bytes::copy_from_slice(key), meta.modified))
        .collect();
    if let Some(first) = gone.values().min().copied() {
        snapshot::revisions(source, Revision(first.0 - 1), |changes| {
            for key in changes.keys.keys() {
                if gone.get(key) == Some(&changes.revision) {
                    gone.remove(key);
                }
            }
        })?;
    }
    Ok(gone.pop_first().map(|(key, revision)| DivergentWrite { key, revision }))
}
