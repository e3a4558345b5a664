//! Tracks the keys that a merge may have left with a lower version or mod revision than on the
//! primary, so that the padding can put them again. A promotion corrects or reports the rest. Pure.

use std::collections::BTreeSet;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{LeaseId, Revision};
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_model::pipeline::plan::Batch;
use etcd_syncer_model::pipeline::resolve::{KeyMeta, PrimaryState};
use etcd_syncer_model::pipeline::scope::Scope;

use super::aligner::PADDED_FOR_LEASE_MAX;

/// A promotion writes up to this many puts in order, which takes about a second.
pub(crate) const IN_ORDER_MAX: usize = 1_000;
/// What the puts that raise versions may store, until the padding is complete.
pub(super) const BUDGET_BYTES: u64 = 64 << 20;
/// What a put stores besides its value, including a checkpoint.
const PUT_BYTES: u64 = 1 << 10;
/// The keys that one round reads, and that one transaction puts.
const PAGE_KEYS: usize = 500;

#[derive(Debug, Default)]
pub(crate) struct KeysBehind {
    /// The keys whose versions are to be compared next, by their names on the primary.
    suspects: BTreeSet<Bytes>,
    /// Any key that the primary has written after this revision may be behind.
    unreviewed: Option<Revision>,
    versions: Option<Sweep>,
    mod_revisions: Option<Sweep>,
    /// The padding that is kept for `mod_revisions`.
    reserve: i64,
    spent_bytes: u64,
}

/// A walk over the keys that the primary has written after a revision.
#[derive(Debug)]
struct Sweep {
    after: Revision,
    rest: KeyRange,
}

/// A key whose version in the standby is too low.
#[derive(Debug)]
pub(super) struct OwedPuts {
    pub(super) key: Bytes,
    pub(super) count: i64,
    pub(super) value_bytes: u64,
}

impl KeysBehind {
    /// Notes the keys that a merged batch writes once, and the primary several times.
    pub(crate) fn note_merged(&mut self, batch: &Batch, scope: &Scope) {
        let mut written = BTreeSet::new();
        for key in batch.updates().iter().flat_map(|update| update.change.puts.keys()) {
            if !written.insert(key) && scope.contains(key) {
                self.suspects.insert(key.clone());
            }
        }
    }

    /// Notes that a snapshot or an earlier process may have merged any revision after this one.
    pub(crate) fn review(&mut self, after: Revision) {
        let sweeps = self.versions.iter().chain(&self.mod_revisions);
        let begun = sweeps.map(|sweep| sweep.after).chain(self.unreviewed);
        self.unreviewed = begun.chain([after]).min();
    }

    pub(super) fn take_review(&mut self) -> Option<Revision> {
        self.unreviewed.take()
    }

    /// Starts to compare the keys that were written after this revision. A few mod revisions are
    /// left to the promotion, which keeps their order.
    pub(super) fn begin_sweeps(&mut self, after: Revision, state: &PrimaryState, scope: &Scope) {
        let sweep = || Sweep { after, rest: KeyRange::from(Bytes::new()) };
        let count = sweep().keys(state, scope).count();
        self.versions = Some(sweep());
        self.mod_revisions = (count > IN_ORDER_MAX).then(sweep);
        // With less padding owed, the next leased key would use up all of it.
        let pages = i64::try_from(count.div_ceil(PAGE_KEYS)).unwrap_or_default();
        self.reserve = PADDED_FOR_LEASE_MAX + 2 * pages;
    }

    /// The last padding revisions, which must put keys: only then is the standby's revision above
    /// their mod revisions on the primary.
    pub(super) fn reserve(&self) -> i64 {
        if self.mod_revisions.is_some() { self.reserve } else { 0 }
    }

    /// True if versions are to be compared, before plain padding uses up the revisions.
    pub(super) fn has_suspects(&self) -> bool {
        !self.suspects.is_empty() || self.versions.is_some()
    }

    /// The next keys whose versions are to be compared.
    pub(super) fn take_suspects(&mut self, state: &PrimaryState, scope: &Scope) -> Vec<Bytes> {
        if self.spent_bytes + PUT_BYTES > BUDGET_BYTES {
            self.suspects.clear();
            self.versions = None;
        }
        if self.suspects.is_empty() {
            return next_page(&mut self.versions, state, scope, |meta| meta.version > 1);
        }
        std::iter::from_fn(|| self.suspects.pop_first()).take(PAGE_KEYS).collect()
    }

    /// The next keys whose mod revisions a put at the standby's `revision` can correct. A promotion
    /// puts the leased keys anyway.
    pub(super) fn take_older_than(
        &mut self,
        revision: i64,
        state: &PrimaryState,
        scope: &Scope,
    ) -> Vec<Bytes> {
        let is_due = |meta: &KeyMeta| meta.modified.0 <= revision && meta.lease == LeaseId(0);
        next_page(&mut self.mod_revisions, state, scope, is_due)
    }

    /// Keeps the keys whose puts all fit the budget, and need at most `count_max` transactions.
    pub(super) fn retain_affordable(&self, owed: &mut Vec<OwedPuts>, count_max: i64) {
        let mut left = BUDGET_BYTES.saturating_sub(self.spent_bytes);
        owed.retain(|puts| {
            let bytes = puts.count.unsigned_abs().saturating_mul(puts.value_bytes + PUT_BYTES);
            let is_affordable = puts.count <= count_max && bytes <= left;
            if is_affordable {
                left -= bytes;
            }
            is_affordable
        });
    }

    /// Records that each key got up to `written` of its puts.
    pub(super) fn note_written(&mut self, owed: Vec<OwedPuts>, written: i64) {
        for OwedPuts { key, count, value_bytes } in owed {
            self.spent_bytes += count.min(written).unsigned_abs() * (value_bytes + PUT_BYTES);
            if count > written {
                self.suspects.insert(key);
            }
        }
    }
}

impl Sweep {
    fn keys<'a>(
        &'a self,
        state: &'a PrimaryState,
        scope: &'a Scope,
    ) -> impl Iterator<Item = (&'a [u8], &'a KeyMeta)> {
        let keys = state.keys_in(&self.rest);
        keys.filter(|(key, meta)| meta.modified > self.after && scope.contains(key))
    }
}

/// Advances the sweep past its next `wanted` keys, and ends it after the last.
fn next_page(
    sweep: &mut Option<Sweep>,
    state: &PrimaryState,
    scope: &Scope,
    wanted: impl Fn(&KeyMeta) -> bool,
) -> Vec<Bytes> {
    let Some(current) = sweep.take() else {
        return Vec::new();
    };
    let keys = current.keys(state, scope).filter(|(_, meta)| wanted(meta)).take(PAGE_KEYS);
    let page = Vec::from_iter(keys.map(|(key, _)| Bytes::copy_from_slice(key)));
    let rest = page.get(PAGE_KEYS - 1).and_then(|last| current.rest.after(last));
    *sweep = rest.map(|rest| Sweep { rest, ..current });
    page
}

#[cfg(test)]
mod tests {
    use super::*;

    fn owed(key: &'static str, count: i64, value_bytes: u64) -> OwedPuts {
        OwedPuts { key: key.into(), count, value_bytes }
    }

    fn affordable(behind: &KeysBehind, mut keys: Vec<OwedPuts>) -> Vec<Bytes> {
        behind.retain_affordable(&mut keys, 1_000);
        keys.into_iter().map(|puts| puts.key).collect()
    }

    #[test]
    fn a_key_gets_all_its_puts_within_the_budget_or_none() {
        let mut behind = KeysBehind::default();
        let large = |key| owed(key, 40, 1 << 20);
        let keys = vec![owed("hot", 1_001, 1), large("a"), large("b"), owed("small", 1_000, 1)];
        assert_eq!(affordable(&behind, keys), ["a", "small"]);
        behind.note_written(vec![large("a")], 30);
        assert!(behind.has_suspects());
        assert_eq!(affordable(&behind, vec![large("b"), owed("a", 10, 1 << 20)]), ["a"]);
    }
}
