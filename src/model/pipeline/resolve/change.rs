//! `Change`, the form in which all sources, batches and the ledger describe changes to keys,
//! leases, users and alarms. Pure.
//!
//! A change contains the new state, not the request that caused it. Applying it twice, or to a
//! state that is already ahead, is therefore harmless as long as all later changes are applied too.

use std::collections::BTreeMap;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{LeaseId, Revision};
use etcd_syncer_base::etcd::pb::storagepb::KeyValue;
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_base::etcd::range_set::RangeSet;

use super::alarm::Alarms;
use super::auth::AuthChange;
use super::digest::DigestKey;
use super::split_tail::split_tail;
use super::state::{KeyMeta, PrimaryState};

/// Keys have their primary names, whether in scope or not. The fields are applied in order.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Change {
    /// A change that is written to a standby must have no put inside these ranges, because etcd
    /// rejects such a transaction.
    pub deletes: RangeSet,
    /// The TTL in seconds, or `None` for a revoked lease, whose keys are then in `deletes`.
    pub leases: BTreeMap<LeaseId, Option<i64>>,
    pub puts: BTreeMap<Bytes, Row>,
    /// Keys that were deleted and put again in one revision: see [`PrimaryState::reputs`].
    pub reputs: Vec<(Revision, Bytes)>,
    pub auth: Option<AuthChange>,
    /// The complete set of alarms, if it changed.
    pub alarms: Option<Alarms>,
}

/// The new state of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    pub meta: KeyMeta,
    /// `None` to update only the ledger, because the standby already has the value or must not get
    /// it.
    pub value: Option<Value>,
}

#[derive(Clone, PartialEq, Eq)]
pub enum Value {
    Given(Bytes),
    /// The put keeps the key's previous value (`ignore_value`).
    Kept,
}

impl std::fmt::Debug for Value {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Given(bytes) => write!(f, "{} bytes", bytes.len()),
            Self::Kept => f.write_str("kept"),
        }
    }
}

impl From<KeyMeta> for Row {
    fn from(meta: KeyMeta) -> Self {
        Self { meta, value: None }
    }
}

impl Change {
    pub fn deleting(ranges: impl IntoIterator<Item = KeyRange>) -> Self {
        Self { deletes: ranges.into_iter().collect(), ..Self::default() }
    }

    /// The net effect of a watch's events on the keys. A deletion has version 0.
    pub fn of_events<'a>(
        events: impl IntoIterator<Item = &'a KeyValue>,
        digests: &DigestKey,
    ) -> Self {
        let mut change = Self::default();
        for event in events {
            if event.version == 0 {
                change.delete(KeyRange::single(&event.key));
                continue;
            }
            let meta = KeyMeta {
                created: Revision(event.create_revision),
                modified: Revision(event.mod_revision),
                version: event.version,
                lease: LeaseId(event.lease),
                digest: digests.digest(&event.value),
            };
            let value = Some(Value::Given(event.value.clone()));
            change.put(event.key.clone(), Row { meta, value });
        }
        change
    }

    /// A change that creates or updates these leases, with TTLs in seconds.
    pub fn granting(leases: impl IntoIterator<Item = (LeaseId, i64)>) -> Self {
        let leases = leases.into_iter().map(|(id, ttl)| (id, Some(ttl)));
        Self { leases: leases.collect(), ..Self::default() }
    }

    pub fn is_empty(&self) -> bool {
        self.item_count() == 0
    }

    pub fn has_keys(&self) -> bool {
        !self.puts.is_empty() || !self.deletes.is_empty()
    }

    /// True if the standby's auth store must be updated.
    pub fn has_auth_changes(&self) -> bool {
        self.auth.as_ref().is_some_and(|auth| auth.count() > 0)
    }

    pub fn granted(&self) -> impl Iterator<Item = (LeaseId, i64)> {
        self.leases.iter().filter_map(|(id, ttl)| Some((*id, (*ttl)?)))
    }

    pub fn puts_in(&self, range: &KeyRange) -> impl Iterator<Item = (&Bytes, &Row)> {
        self.puts.range::<[u8], _>(range.bounds())
    }

    pub fn put(&mut self, key: Bytes, mut row: Row) {
        if self.deletes.contains(&key) {
            self.deletes.remove(&KeyRange::single(&key));
        }
        if !matches!(row.value, Some(Value::Given(_)))
            && let Some(earlier) = self.puts.remove(&key)
        {
            row.value = earlier.value.or(row.value);
        }
        self.puts.insert(key, row);
    }

    pub fn delete(&mut self, range: KeyRange) {
        let gone: Vec<Bytes> = self.puts_in(&range).map(|(key, _)| key.clone()).collect();
        for key in gone {
            self.puts.remove(&key);
        }
        self.deletes.insert(range);
    }

    /// Merges a later change into this one, keeping only the last state of each key, lease and
    /// user.
    pub fn merge(&mut self, later: &Self) {
        for range in later.deletes.iter() {
            self.delete(range.clone());
        }
        self.leases.extend(&later.leases);
        for (key, row) in &later.puts {
            self.put(key.clone(), row.clone());
        }
        self.reputs.extend_from_slice(&later.reputs);
        if let Some(auth) = &later.auth {
            self.auth.get_or_insert_default().merge(auth.clone());
        }
        if later.alarms.is_some() {
            self.alarms.clone_from(&later.alarms);
        }
    }

    /// Removes and returns the half that is applied last. Returns `None` if there is only one item.
    pub fn split_off(&mut self) -> Option<Self> {
        let mut kept = self.item_count() / 2;
        if kept == 0 {
            let auth = Some(self.auth.as_mut()?.split_off()?);
            return Some(Self { auth, ..Self::default() });
        }
        let mut deletes: Vec<KeyRange> = self.deletes.iter().cloned().collect();
        let second = Self {
            deletes: split_tail(&mut deletes, &mut kept).into_iter().collect(),
            leases: split_tail(&mut self.leases, &mut kept),
            puts: split_tail(&mut self.puts, &mut kept),
            reputs: split_tail(&mut self.reputs, &mut kept),
            auth: self.auth.take_if(|_| kept == 0),
            alarms: self.alarms.take(),
        };
        self.deletes = deletes.into_iter().collect();
        Some(second)
    }

    /// Splits the change until each part fits or is a single item.
    pub fn split_until(mut self, fits: &impl Fn(&Self) -> bool) -> Vec<Self> {
        if !fits(&self)
            && let Some(second) = self.split_off()
        {
            let mut parts = self.split_until(fits);
            parts.extend(second.split_until(fits));
            return parts;
        }
        vec![self]
    }

    fn item_count(&self) -> usize {
        let lists = self.deletes.len() + self.leases.len() + self.puts.len() + self.reputs.len();
        lists + usize::from(self.auth.is_some()) + usize::from(self.alarms.is_some())
    }
}

impl PrimaryState {
    /// Does not change the position.
    pub fn apply(&mut self, change: &Change) {
        for range in change.deletes.iter() {
            self.remove_keys(range);
        }
        for (id, ttl) in &change.leases {
            match ttl {
                Some(ttl) => self.restore_lease(*id, *ttl),
                None => drop(self.leases.remove(id)),
            }
        }
        for (key, row) in &change.puts {
            self.restore_key(key, row.meta);
        }
        for (revision, key) in &change.reputs {
            self.restore_reput(*revision, key);
        }
        if let Some(auth) = &change.auth {
            self.stale_users.restore(auth.stale_users.clone());
            self.auth.apply(auth);
        }
        if let Some(alarms) = &change.alarms {
            self.alarms = alarms.clone();
        }
    }

    /// A key whose put in the next revision shows that an earlier event was lost.
    pub fn first_discontinuous_put<'a>(&self, change: &'a Change) -> Option<&'a Bytes> {
        let found = change.puts.iter().find(|(key, row)| {
            // Nested transactions can put a key twice in one revision, so its version may skip.
            let follows = self.key(key).is_some_and(|last| {
                last.created == row.meta.created && last.version < row.meta.version
            });
            !follows && row.meta.created <= self.position.revision
        });
        found.map(|(key, _)| key)
    }

    /// Drops the re-put records that are already compacted. Call it after the last
    /// [`PrimaryState::apply`].
    pub fn prune_reputs(&mut self) {
        self.compact(self.position.compact_revision);
    }

    /// The state's users, roles, alarms and re-put records, as a change.
    pub fn without_keys_and_leases(&self) -> Change {
        let reputs = self.reputs().flat_map(|(revision, keys)| {
            keys.map(move |key| (revision, Bytes::copy_from_slice(key)))
        });
        Change {
            reputs: reputs.collect(),
            auth: Some(AuthChange {
                stale_users: self.stale_users.parts(),
                ..AuthChange::between(&super::AuthState::default(), &self.auth)
            }),
            alarms: Some(self.alarms.clone()),
            ..Change::default()
        }
    }

    /// The fewest ranges that cover `keys`, which must be ascending, and no other live key. This
    /// keeps the request small when many adjacent keys are deleted.
    pub fn ranges_of<'a>(&'a self, keys: impl Iterator<Item = &'a [u8]>) -> RangeSet {
        let single = |key| KeyRange::single(&Bytes::copy_from_slice(key));
        let mut keys = keys.peekable();
        let mut ranges = RangeSet::default();
        while let Some(first) = keys.next() {
            let from = KeyRange::from(Bytes::copy_from_slice(first));
            let later = self.keys_in(&from).filter(|(live, _)| *live != first);
            let last = later.map_while(|(live, _)| keys.next_if(|key| *key == live)).last();
            ranges.insert(single(first).hull(&single(last.unwrap_or(first))));
        }
        ranges
    }
}
