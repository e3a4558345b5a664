//! Tracks the keys that other clients wrote, until each has been verified against the ledger. Pure.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{LeaseId, Revision};
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_base::text::Escape as _;
use etcd_syncer_model::pipeline::resolve::PrimaryState;
use etcd_syncer_model::pipeline::scope::Scope;

use crate::keys::key_diff::{Difference, differences};
use crate::standby::KeyValue;

/// A put or delete by another client, or the state of a key after one.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct StrayWrite {
    /// The key's name in the standby.
    pub(crate) key: Bytes,
    /// 0 for a key that was found missing.
    pub(super) revision: i64,
    /// `None` for a delete.
    pub(crate) value: Option<Bytes>,
    pub(super) lease: LeaseId,
}

impl std::fmt::Debug for StrayWrite {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let operation = self.operation();
        let key = self.key.escaped();
        write!(f, "{operation} \"{key}\" at {}", self.revision)
    }
}

impl StrayWrite {
    pub(super) fn operation(&self) -> &'static str {
        match self.value {
            Some(_) => "put",
            None => "delete",
        }
    }

    /// False for the deletion of a key that should not exist anyway, as when a stray key expires.
    pub(crate) fn matters(&self, scope: &Scope, state: &PrimaryState) -> bool {
        let key = scope.to_primary(&self.key);
        self.value.is_some() || key.is_some_and(|key| state.key(&key).is_some())
    }

    /// How the key differs from the ledger, taking this write as its current state.
    pub(super) fn difference(self, scope: &Scope, state: &PrimaryState) -> Option<Difference> {
        let range = KeyRange::single(&self.key);
        let found = self.value.map(|value| KeyValue {
            key: self.key,
            value,
            lease: self.lease,
            created: Revision(0),
        });
        differences(scope, state, &range, found.into_iter().collect()).pop()
    }

    #[cfg(test)]
    pub(super) fn example(key: &'static str, revision: i64, value: Option<&'static str>) -> Self {
        Self { key: key.into(), revision, value: value.map(Bytes::from), lease: LeaseId(0) }
    }
}

/// The first and last revision at which another client is known to have written a key.
#[derive(Clone, Copy, Debug)]
struct Span {
    first: i64,
    last: i64,
}

#[derive(Debug, Default)]
pub(crate) struct Suspects {
    keys: BTreeMap<Bytes, Span>,
    /// The last key returned in the current round.
    cursor: Option<Bytes>,
    /// Writes that were found by reading a key, and that the history may report again.
    read_early: BTreeMap<Bytes, i64>,
}

impl Suspects {
    pub(crate) fn keys(&self) -> impl ExactSizeIterator<Item = &Bytes> {
        self.keys.keys()
    }

    /// Adds the writes found in the history up to revision `until`, and returns the new ones.
    pub(super) fn add_history(
        &mut self,
        mut writes: Vec<StrayWrite>,
        until: i64,
    ) -> Vec<StrayWrite> {
        writes.retain(|write| {
            let early = self.read_early.get(&write.key).copied();
            early != Some(write.revision) && !(early == Some(0) && write.value.is_none())
        });
        self.read_early.retain(|_, revision| *revision > until);
        writes.iter().for_each(|write| self.add(write));
        writes
    }

    /// Adds the current states of keys that differ from the ledger, and returns the new ones.
    pub(super) fn add_current(&mut self, mut states: Vec<StrayWrite>) -> Vec<StrayWrite> {
        states.retain(|state| {
            let known = self.keys.get(&state.key);
            known.is_none_or(|known| known.last < state.revision)
        });
        for state in &states {
            self.add(state);
            self.read_early.insert(state.key.clone(), state.revision);
        }
        states
    }

    fn add(&mut self, write: &StrayWrite) {
        let first = write.revision;
        let last = write.revision;
        let span = self.keys.entry(write.key.clone()).or_insert(Span { first, last });
        span.first = span.first.min(first);
        span.last = span.last.max(last);
    }

    pub(super) fn remove(&mut self, key: &[u8]) {
        self.keys.remove(key);
        self.cursor.take_if(|_| self.keys.is_empty());
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.keys.contains_key(key)
    }

    /// The next keys of the current round. Empty at its end; the following call starts a new round.
    pub(super) fn next_keys(&mut self, count: usize) -> Vec<Bytes> {
        let start = self.cursor.take().map_or(Bound::Unbounded, Bound::Excluded);
        let rest = self.keys.range((start, Bound::Unbounded));
        let keys: Vec<Bytes> = rest.take(count).map(|(key, _)| key.clone()).collect();
        self.cursor = keys.last().cloned();
        keys
    }

    /// The standby revisions at which the key may still have had the primary's value.
    pub(super) fn revisions_before(&self, key: &[u8]) -> Vec<i64> {
        let span = self.keys.get(key).into_iter();
        let mut before: Vec<i64> = span
            .flat_map(|span| [span.last - 1, span.first - 1])
            .filter(|revision| *revision > 0)
            .collect();
        before.dedup();
        before
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &'static str, revision: i64) -> StrayWrite {
        StrayWrite::example(key, revision, Some("secret"))
    }

    fn delete(key: &'static str, revision: i64) -> StrayWrite {
        StrayWrite::example(key, revision, None)
    }

    #[test]
    fn write_is_reported_once_whether_read_or_watched_first() {
        let mut suspects = Suspects::default();
        let history = vec![put("a", 5), delete("b", 6)];
        assert_eq!(suspects.add_history(history.clone(), 6), history);
        assert_eq!(suspects.add_current(vec![put("a", 5), delete("b", 0)]), []);

        let current = vec![put("a", 8), delete("c", 0)];
        assert_eq!(suspects.add_current(current.clone()), current);
        suspects.remove(b"a");
        let history = vec![put("a", 7), put("a", 8), delete("c", 9)];
        assert_eq!(suspects.add_history(history, 9), [put("a", 7)]);
        assert_eq!(suspects.add_history(vec![delete("c", 12)], 12).len(), 1);
    }

    #[test]
    fn unrepaired_keys_do_not_starve_the_others() {
        let mut suspects = Suspects::default();
        suspects.add_history(vec![put("a", 2), put("b", 3), put("c", 4)], 4);
        let rounds = [(); 4].map(|()| suspects.next_keys(2).concat());
        assert_eq!(rounds, [&b"ab"[..], b"c", b"", b"ab"]);
    }

    #[test]
    fn earlier_values_are_sought_before_the_last_and_the_first_write() {
        let mut suspects = Suspects::default();
        suspects.add_history(vec![put("a", 5), put("a", 9), put("b", 7)], 9);
        suspects.add_current(vec![delete("c", 0)]);
        let before = ["a", "b", "c"].map(|key| suspects.revisions_before(key.as_bytes()));
        assert_eq!(before, [vec![8, 4], vec![6], vec![]]);
    }

    #[test]
    fn debug_output_has_no_value() {
        assert_eq!(format!("{:?}", put("a\n", 5)), r#"put "a\n" at 5"#);
    }
}
