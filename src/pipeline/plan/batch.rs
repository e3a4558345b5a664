//! A batch: the effects of consecutive entries, as one set of writes. Pure.

use std::collections::BTreeMap;

use bytes::Bytes;
use raft::eraftpb::ConfState;

use super::Journal;
use crate::etcd::fingerprint::Fingerprint;
use crate::etcd::ids::{LeaseId, MemberId, RaftIndex, Revision, Term};
use crate::etcd::range::KeyRange;
use crate::etcd::range_set::RangeSet;
use crate::pipeline::Span;
use crate::pipeline::resolve::{AuthChange, Changes, Delta, Put, Value};

/// What one entry adds to a batch: its position, and the part of its effect that is replicated.
#[derive(Clone, Debug)]
pub struct Unit {
    /// The entry.
    pub index: RaftIndex,
    /// Its term.
    pub term: Term,
    pub fingerprint: Fingerprint,
    /// The primary's revision after it.
    pub revision: Revision,
    /// The primary's compact revision after it.
    pub compact_revision: Revision,
    /// The primary's members after it, if it changed them.
    pub members: Option<ConfState>,
    /// What it did to keys, as the standby is to do it: see [`on_standby`](super::on_standby).
    pub changes: Changes,
    /// What it did to users and roles.
    pub auth: Vec<AuthChange>,
    /// Who froze the primary, if it is frozen after it.
    pub frozen: Option<MemberId>,
    /// What it changed in the primary's state, for the ledger.
    pub delta: Delta,
}

impl Unit {
    /// True if the entry changed nothing that a promoted standby would lack.
    #[must_use]
    pub fn is_void(&self) -> bool {
        let changes_nothing = self.changes.is_empty() && self.auth.is_empty();
        changes_nothing && self.delta.is_empty()
    }
}

/// One operation of a batch on the standby.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Write {
    /// Write a key. A kept value is the one that the standby holds already.
    Put(Put),
    /// Delete every key in a range.
    Delete(KeyRange),
}

/// The effects of consecutive entries, merged: a key appears in at most one write, so the order of
/// the writes does not matter, and etcd takes them in one transaction.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    units: Vec<Unit>,
    puts: BTreeMap<Bytes, Value>,
    deletes: RangeSet,
    journal: Journal,
    bytes: usize,
    /// Keys with a lease need not have their revisions.
    pub(super) merges_leased: bool,
    /// The releases of etcd that may apply the entry after it, if they are known.
    pub releases: Option<Span>,
}

/// What each operation costs in a request beside its key and value: tags, lengths and the lease.
const OP_OVERHEAD_BYTES: usize = 36;

impl Batch {
    /// The entries, in order, at least one.
    #[must_use]
    pub fn units(&self) -> &[Unit] {
        &self.units
    }

    /// Number of operations.
    #[must_use]
    pub fn ops(&self) -> usize {
        self.puts.len() + self.deletes.len()
    }

    /// An upper bound of what the operations and the journal weigh in a request. What is not in
    /// scope is in the journal all the same.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes + self.journal.bytes()
    }

    /// True if users, roles or auth changed. Then it begins with that, and mostly
    /// no key did: see [`super::Planner`].
    #[must_use]
    pub fn changes_auth(&self) -> bool {
        self.units.iter().any(|unit| !unit.auth.is_empty())
    }

    /// True if keys were deleted, and none written.
    #[must_use]
    pub fn only_deletes(&self) -> bool {
        self.puts.is_empty() && !self.deletes.is_empty()
    }

    /// What the entries changed in the primary's state, as one.
    #[must_use]
    pub fn delta(&self) -> Delta {
        self.journal.delta()
    }

    /// The operations. Keys are written without their leases, which the ledger knows.
    pub fn writes(&self) -> impl Iterator<Item = Write> + '_ {
        let deletes = self.deletes.iter().cloned().map(Write::Delete);
        let puts = self.puts.iter().map(|(key, value)| {
            Write::Put(Put {
                key: key.clone(),
                value: value.clone(),
                lease: LeaseId(0),
            })
        });
        deletes.chain(puts)
    }

    /// True if `changes` touch a key that the batch touches already, so that taking them in would
    /// leave out a state that the key had between.
    #[must_use]
    pub fn touches(&self, changes: &Changes) -> bool {
        changes.puts.iter().any(|put| {
            self.puts.contains_key(&put.key) || self.deletes.overlaps(&KeyRange::single(&put.key))
        }) || changes.deletes.iter().any(|range| {
            self.puts.range::<[u8], _>(range.bounds()).next().is_some()
                || self.deletes.overlaps(range)
        })
    }

    /// True if a standby with the primary's revisions must get the batch before this entry: see
    /// [`super::Planner::align`].
    pub(super) fn ends_before(&self, unit: &Unit, end: Revision) -> bool {
        let Some(last) = self.units.last() else {
            return false;
        };
        let changes = &unit.changes;
        let begins_again = |put: &Put| self.deletes.overlaps(&KeyRange::single(&put.key));
        let ends = |range: &KeyRange| self.puts.range::<[u8], _>(range.bounds()).next().is_some();
        // A standby that is ahead is past that revision, and stays ahead unless it merges.
        let can_get_it = end == Revision(i64::MAX);
        unit.revision > last.revision
            && (last.revision >= end
                || can_get_it && self.needs_revision().is_some()
                || changes.puts.iter().any(begins_again)
                || changes.deletes.iter().any(ends))
    }

    /// The last revision, if a standby with the primary's revisions must have it after the batch,
    /// as it created a key with a lease.
    #[must_use]
    pub fn needs_revision(&self) -> Option<Revision> {
        let last = self.units.last().filter(|_| !self.merges_leased)?.revision;
        let units = self.units.iter().rev();
        let maker = units.take_while(|unit| unit.revision == last);
        let mut puts = maker.flat_map(|unit| &unit.delta.puts);
        let creates = puts.any(|(_, meta)| meta.created == last && meta.lease != LeaseId(0));
        creates.then_some(last)
    }

    /// Adds the next entry; of a key that was touched before only the last state remains.
    ///
    /// # Panics
    /// If the entry does not follow the last one.
    pub fn add(&mut self, unit: Unit) {
        if let Some(last) = self.units.last() {
            assert!(
                unit.index == last.index.next(),
                "{} follows {}",
                unit.index,
                last.index
            );
            assert!(
                unit.term >= last.term && unit.revision >= last.revision,
                "time runs backwards"
            );
        }
        for range in &unit.changes.deletes {
            self.delete(range);
        }
        for put in &unit.changes.puts {
            self.put(put);
        }
        self.journal.add(&unit.delta);
        self.units.push(unit);
    }

    /// Splits the batch into two that do the same one after the other; None if it is one entry.
    #[must_use]
    pub fn split(self) -> Option<(Self, Self)> {
        if self.units.len() < 2 {
            return None;
        }
        let (merges_leased, releases) = (self.merges_leased, self.releases);
        let mut first = self.units;
        let second = first.split_off(first.len() / 2);
        let rebuild = |units: Vec<Unit>| {
            let mut batch = Self {
                merges_leased,
                releases,
                ..Self::default()
            };
            units.into_iter().for_each(|unit| batch.add(unit));
            batch
        };
        Some((rebuild(first), rebuild(second)))
    }

    fn delete(&mut self, range: &KeyRange) {
        let gone: Vec<Bytes> = self
            .puts
            .range::<[u8], _>(range.bounds())
            .map(|(key, _)| key.clone())
            .collect();
        for key in gone {
            if let Some(value) = self.puts.remove(&key) {
                self.bytes -= put_bytes(&key, &value);
            }
        }
        // Ranges that become one with it are not subtracted: the sum stays an upper bound.
        self.bytes += delete_bytes(range);
        self.deletes.insert(range.clone());
    }

    fn put(&mut self, put: &Put) {
        let single = KeyRange::single(&put.key);
        if self.deletes.overlaps(&single) {
            // The put splits a range in two, and its key becomes an end of each.
            self.bytes += 2 * delete_bytes(&single);
            self.deletes.remove(&single);
        }
        if put.value == Value::Kept && self.puts.contains_key(&put.key) {
            return;
        }
        self.bytes += put_bytes(&put.key, &put.value);
        if let Some(old) = self.puts.insert(put.key.clone(), put.value.clone()) {
            self.bytes -= put_bytes(&put.key, &old);
        }
    }
}

/// What the operations for `changes` weigh in a request at most.
#[must_use]
pub fn weight(changes: &Changes) -> usize {
    let puts = changes
        .puts
        .iter()
        .map(|put| put_bytes(&put.key, &put.value));
    let deletes = changes.deletes.iter().map(delete_bytes);
    puts.chain(deletes).sum()
}

fn put_bytes(key: &Bytes, value: &Value) -> usize {
    let value_bytes = match value {
        Value::Given(value) => value.len(),
        Value::Kept => 0,
    };
    OP_OVERHEAD_BYTES + key.len() + value_bytes
}

fn delete_bytes(range: &KeyRange) -> usize {
    OP_OVERHEAD_BYTES + range.start().len() + range.end().map_or(1, Bytes::len)
}
