//! The primary's metadata as of one log index, without values.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;

use super::alarm::Alarms;
use super::auth::{AuthState, FormerRecords};
use super::digest::{Digest, DigestKey};
use super::rules::{Rules, UnknownVersion};
use crate::etcd::ids::{LeaseId, MemberId, RaftIndex, Revision};
use crate::etcd::range::KeyRange;
use crate::etcd::version::Version;

/// The smallest lease TTL in seconds that members with etcd's default timeouts grant.
pub const DEFAULT_LEASE_TTL_MIN: i64 = 2;

#[derive(Clone, Debug)]
pub struct ResolverSettings {
    pub digest_key: DigestKey,
    /// The primary's smallest lease TTL in seconds, to which it raises smaller ones. It follows
    /// from the members' election timeout and is 2 with etcd's defaults.
    pub lease_ttl_min: i64,
    pub rules: Rules,
    pub voters: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyMeta {
    pub created: Revision,
    pub modified: Revision,
    /// How often it was written since it was created, from 1.
    pub version: i64,
    /// Its lease field, 0 for none.
    pub lease: LeaseId,
    /// Of its value, under the state's [`DigestKey`].
    pub digest: Digest,
}

impl KeyMeta {
    /// For a key of which only the value is known. No real key has these revisions, so it can only
    /// be compared by value.
    #[must_use]
    pub fn of_value(digest: Digest) -> Self {
        Self {
            created: Revision(0),
            modified: Revision(0),
            version: 0,
            lease: LeaseId(0),
            digest,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lease {
    ttl: i64,
    remaining: i64,
    keys: BTreeSet<Box<[u8]>>,
}

impl Lease {
    /// The TTL in seconds as the primary stored it.
    #[must_use]
    pub fn ttl(&self) -> i64 {
        self.ttl
    }

    /// The remaining TTL in seconds at the last checkpoint of the lease; 0 without one.
    #[must_use]
    pub fn remaining(&self) -> i64 {
        self.remaining
    }

    #[must_use]
    pub fn has_key(&self, key: &[u8]) -> bool {
        self.keys.contains(key)
    }

    /// The keys attached to it, ascending.
    pub fn keys(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        self.keys.iter().map(AsRef::as_ref)
    }
}

/// Where in the primary's history a state stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    /// The last entry whose effect is in the state, 0 for none.
    pub index: RaftIndex,
    pub revision: Revision,
    /// Compact revision, -1 before the first compaction.
    pub compact_revision: Revision,
}

impl Position {
    /// Before the first entry of a new cluster.
    pub const START: Self = Self {
        index: RaftIndex(0),
        revision: Revision(1),
        compact_revision: Revision(-1),
    };
}

/// The primary's metadata as of one log index: keys, leases, users, roles, alarms and revisions.
///
/// Holds no part of an entry's buffer: keys are copied.
#[derive(Clone, Debug)]
pub struct PrimaryState {
    pub(super) settings: ResolverSettings,
    pub(super) position: Position,
    keys: BTreeMap<Box<[u8]>, KeyMeta>,
    pub(super) leases: BTreeMap<LeaseId, Lease>,
    reputs: BTreeMap<Revision, BTreeSet<Box<[u8]>>>,
    pub(super) auth: AuthState,
    pub(super) former: FormerRecords,
    pub(super) alarms: Alarms,
    /// The release that the settings have the rules of, and others that may apply the next entry.
    pub(super) releases: Option<(Version, Vec<(Version, Rules)>)>,
    /// The alarms as the ledger has them, while a change of rules waits for the next entry.
    pub(super) told: Option<Side>,
}

/// See [`PrimaryState::side`].
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Side {
    pub(super) former: u64,
    pub(super) alarms: Alarms,
}

impl PrimaryState {
    /// A state at `position` without keys, leases, users, roles and alarms, to be filled by the
    /// `restore_` functions.
    #[must_use]
    pub fn new(settings: ResolverSettings, position: Position) -> Self {
        Self {
            settings,
            position,
            keys: BTreeMap::new(),
            leases: BTreeMap::new(),
            reputs: BTreeMap::new(),
            auth: AuthState::default(),
            former: FormerRecords::default(),
            alarms: Alarms::default(),
            releases: None,
            told: None,
        }
    }

    /// Adds a lease that existed at the state's position. All leases come before the first key.
    pub fn restore_lease(&mut self, id: LeaseId, ttl: i64, remaining: i64) {
        let lease = Lease {
            ttl,
            remaining,
            keys: BTreeSet::new(),
        };
        self.leases.insert(id, lease);
    }

    /// Makes sure that a lease exists, with this TTL; the keys that it has stay.
    pub(super) fn set_lease(&mut self, id: LeaseId, ttl: i64) {
        self.leases.entry(id).or_default().ttl = ttl;
    }

    /// Gives every lease at least this TTL in seconds, also those that come. Returns those that had
    /// less.
    pub fn set_lease_ttl_min(&mut self, ttl: i64) -> Vec<(LeaseId, i64)> {
        self.settings.lease_ttl_min = ttl;
        let mut raised = Vec::new();
        for (id, lease) in &mut self.leases {
            if lease.ttl < ttl {
                lease.ttl = ttl;
                raised.push((*id, ttl));
            }
        }
        raised
    }

    /// Changes the TTL of a lease, if it exists; returns it then.
    pub fn set_lease_ttl(&mut self, id: LeaseId, ttl: i64) -> Vec<(LeaseId, i64)> {
        let Some(lease) = self.leases.get_mut(&id) else {
            return Vec::new();
        };
        lease.ttl = ttl;
        vec![(id, ttl)]
    }

    /// Adds a key that existed at the state's position; it is attached if its lease exists.
    pub fn restore_key(&mut self, key: &[u8], meta: KeyMeta) {
        self.set_key(key, meta);
    }

    /// Adds a key that `revision`, which is above the compact revision, deleted and then put again.
    pub fn restore_reput(&mut self, revision: Revision, key: &[u8]) {
        let keys = self.reputs.entry(revision).or_default();
        keys.insert(key.into());
    }

    /// Sets users and roles as they were at the state's position.
    pub fn restore_auth(&mut self, auth: AuthState) {
        self.auth = auth;
    }

    /// Adds an alarm that was raised at the state's position.
    pub fn restore_alarm(&mut self, member: MemberId, kind: i32) {
        self.alarms.restore(member, kind);
    }

    /// Moves the state to another place in the primary's history, whose changes were taken in.
    pub fn restore_position(&mut self, position: Position) {
        self.position = position;
    }

    /// Applies the following entries as another release does. Some members started for it, and
    /// others may have run it before: of several releases the lowest counts.
    pub fn set_rules(&mut self, rules: Rules) {
        if self.settings.rules != rules {
            if self.told.is_none() {
                self.told = Some(self.side());
            }
            self.settings.rules = rules;
            // Another release means that members started.
            self.alarms.member_started();
        }
    }

    /// Applies the following entries as the first of these releases does, if all others do the
    /// same.
    pub fn set_releases(&mut self, releases: &[Version]) -> Result<(), UnknownVersion> {
        let Some((first, others)) = releases.split_first() else {
            return Ok(());
        };
        let rules = Rules::of(*first)?;
        let mut different: Vec<(Version, Rules)> = Vec::new();
        for other in others {
            let other = (*other, Rules::of(*other)?);
            if other.1 != rules && different.iter().all(|(_, known)| *known != other.1) {
                different.push(other);
            }
        }
        self.set_rules(rules);
        self.releases = Some((*first, different));
        Ok(())
    }

    /// Says how many voting members the primary has from now on.
    pub fn set_voters(&mut self, voters: usize) {
        self.settings.voters = voters;
    }

    #[must_use]
    pub fn position(&self) -> Position {
        self.position
    }

    #[must_use]
    pub fn settings(&self) -> &ResolverSettings {
        &self.settings
    }

    #[must_use]
    pub fn digest_key(&self) -> &DigestKey {
        &self.settings.digest_key
    }

    #[must_use]
    pub fn auth(&self) -> &AuthState {
        &self.auth
    }

    #[must_use]
    pub fn alarms(&self) -> &Alarms {
        &self.alarms
    }

    /// The metadata of `key`; None if it does not exist.
    #[must_use]
    pub fn key(&self, key: &[u8]) -> Option<&KeyMeta> {
        self.keys.get(key)
    }

    /// Every key, ascending.
    pub fn keys(&self) -> impl ExactSizeIterator<Item = (&[u8], &KeyMeta)> {
        self.keys.iter().map(|(key, meta)| (key.as_ref(), meta))
    }

    /// The keys in `range`, ascending.
    pub fn keys_in(&self, range: &KeyRange) -> impl Iterator<Item = (&[u8], &KeyMeta)> {
        self.keys
            .range::<[u8], _>(range.bounds())
            .map(|(key, meta)| (key.as_ref(), meta))
    }

    #[must_use]
    pub fn lease(&self, id: LeaseId) -> Option<&Lease> {
        self.leases.get(&id)
    }

    /// Every lease, by id.
    pub fn leases(&self) -> impl ExactSizeIterator<Item = (LeaseId, &Lease)> {
        self.leases.iter().map(|(id, lease)| (*id, lease))
    }

    /// The leases after this one, or all, by id.
    pub fn leases_after(&self, id: Option<LeaseId>) -> impl Iterator<Item = (LeaseId, &Lease)> {
        let from = id.map_or(Bound::Unbounded, Bound::Excluded);
        let leases = self.leases.range((from, Bound::Unbounded));
        leases.map(|(id, lease)| (*id, lease))
    }

    /// The revisions above the compact revision that deleted keys and put them again, with these
    /// keys. A compaction exactly there loses them in the primary (etcd issue 22376).
    pub fn reputs(&self) -> impl Iterator<Item = (Revision, impl Iterator<Item = &[u8]>)> {
        self.reputs
            .iter()
            .map(|(revision, keys)| (*revision, keys.iter().map(AsRef::as_ref)))
    }

    /// How many keys `revision` deleted and put again, and the first of them; None if it did not.
    pub(super) fn reput_at(&self, revision: Revision) -> Option<(usize, Bytes)> {
        let keys = self.reputs.get(&revision)?;
        let first = keys.first()?;
        Some((keys.len(), Bytes::copy_from_slice(first)))
    }

    pub(super) fn holds_any(&self, range: &KeyRange) -> bool {
        self.keys_in(range).next().is_some()
    }

    /// Writes a key and attaches it to its lease, if that exists, and to no other.
    pub(super) fn set_key(&mut self, key: &[u8], meta: KeyMeta) {
        let old = if let Some(slot) = self.keys.get_mut(key) {
            Some(std::mem::replace(slot, meta))
        } else {
            self.keys.insert(key.into(), meta);
            None
        };
        if let Some(old) = old
            && old.lease != meta.lease
        {
            self.detach(old.lease, key);
        }
        if let Some(lease) = self.leases.get_mut(&meta.lease)
            && !lease.keys.contains(key)
        {
            lease.keys.insert(key.into());
        }
    }

    /// Removes every key in `range` and detaches it from its lease.
    pub(super) fn remove_keys(&mut self, range: &KeyRange) {
        let (start, end) = range.bounds();
        let bounds = (start.map(Box::from), end.map(Box::from));
        for (key, meta) in self.keys.extract_if::<_, (_, _)>(bounds, |_, _| true) {
            if let Some(lease) = self.leases.get_mut(&meta.lease) {
                lease.keys.remove(&key);
            }
        }
    }

    /// Notes the remaining TTL of a lease, if that exists.
    pub(super) fn set_remaining(&mut self, id: LeaseId, remaining: i64) {
        if let Some(lease) = self.leases.get_mut(&id) {
            lease.remaining = remaining;
        }
    }

    /// Moves the compact revision, and forgets the `reputs` up to it: only later ones can harm.
    pub(super) fn compact(&mut self, revision: Revision) {
        self.position.compact_revision = revision;
        self.reputs = self
            .reputs
            .split_off(&Revision(revision.0.saturating_add(1)));
    }

    /// The parts of the state that entries change without saying so.
    pub(super) fn side(&self) -> Side {
        Side {
            former: self.former.changes(),
            alarms: self.alarms.clone(),
        }
    }

    fn detach(&mut self, lease: LeaseId, key: &[u8]) {
        if let Some(lease) = self.leases.get_mut(&lease) {
            lease.keys.remove(key);
        }
    }
}
