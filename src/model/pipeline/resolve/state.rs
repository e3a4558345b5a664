//! `PrimaryState`, the in-memory copy of the primary's metadata at one log index. Entries are
//! resolved against it, and it is restored from the ledger or from a snapshot.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{LeaseId, MemberId, RaftIndex, Revision};
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_base::etcd::range_set::RangeSet;
use etcd_syncer_base::etcd::version::Version;

use super::alarm::Alarms;
use super::auth::{AuthState, StaleUserTracker};
use super::digest::{Digest, DigestKey};
use super::version_rules::{Rules, UnknownVersion};

/// The minimum lease TTL, in seconds, of members that use etcd's default timeouts.
pub const DEFAULT_LEASE_TTL_MIN: i64 = 2;
/// Placeholder TTL, in seconds, for a lease whose TTL a watch does not know. Few clients choose
/// this number, so the ledger needs no separate flag for the leases to query again.
pub const UNKNOWN_TTL: i64 = 61;

#[derive(Clone, Debug)]
pub struct ResolverSettings {
    pub digest_key: DigestKey,
    /// The primary's minimum lease TTL in seconds, to which etcd raises shorter TTLs. It is 1.5
    /// election timeouts, rounded up, and is not visible in the log.
    pub lease_ttl_min: i64,
    pub rules: Rules,
    pub voters: usize,
}

impl ResolverSettings {
    /// For a single voter with etcd's default timeouts.
    pub fn new(digest_key: DigestKey, rules: Rules) -> Self {
        Self { digest_key, lease_ttl_min: DEFAULT_LEASE_TTL_MIN, rules, voters: 1 }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyMeta {
    pub created: Revision,
    pub modified: Revision,
    /// The number of puts since the key was created, starting at 1.
    pub version: i64,
    /// 0 if the key has no lease.
    pub lease: LeaseId,
    /// The digest of the value under the state's [`DigestKey`].
    pub digest: Digest,
}

impl KeyMeta {
    /// Metadata for a key of which only the value is known. No real key has these revisions, so it
    /// can only be compared by value.
    pub fn of_value(digest: Digest) -> Self {
        Self { created: Revision(0), modified: Revision(0), version: 0, lease: LeaseId(0), digest }
    }

    /// The metadata of this key while a reconstruction has yet to give it its last put.
    #[must_use]
    pub fn unfinished(self) -> Self {
        Self { modified: self.created, version: 0, ..self }
    }

    pub fn is_unfinished(&self) -> bool {
        self.version == 0 && self.created > Revision(0)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lease {
    ttl: i64,
    keys: BTreeSet<Box<[u8]>>,
}

impl Lease {
    /// The TTL in seconds, as stored by the primary.
    pub fn ttl(&self) -> i64 {
        self.ttl
    }

    pub fn has_key(&self, key: &[u8]) -> bool {
        self.keys.contains(key)
    }

    /// The attached keys, in ascending order.
    pub fn keys(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        self.keys.iter().map(AsRef::as_ref)
    }
}

/// A point in the primary's history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    /// The index of the last applied entry, or 0.
    pub index: RaftIndex,
    pub revision: Revision,
    /// -1 before the first compaction.
    pub compact_revision: Revision,
}

impl Position {
    /// The position of a new cluster. An empty store has revision 1, so the first write gets
    /// revision 2.
    pub const START: Self =
        Self { index: RaftIndex(0), revision: Revision(1), compact_revision: Revision(-1) };
}

/// The primary's metadata at one log index: keys, leases, users, roles, alarms and revisions.
///
/// Keys are copied, so the state never keeps an entry's buffer alive.
#[derive(Clone, Debug)]
pub struct PrimaryState {
    pub(super) settings: ResolverSettings,
    pub(super) position: Position,
    keys: BTreeMap<Box<[u8]>, KeyMeta>,
    /// See [`Self::count_keys_in`].
    counted: Option<KeyCount>,
    /// See [`Self::list_removed_keys`].
    removed: Option<BTreeMap<Box<[u8]>, KeyMeta>>,
    leased_keys: usize,
    pub(super) leases: BTreeMap<LeaseId, Lease>,
    reputs: BTreeMap<Revision, BTreeSet<Box<[u8]>>>,
    pub(super) auth: AuthState,
    pub(super) stale_users: StaleUserTracker,
    pub(super) alarms: Alarms,
    pub(super) candidate_versions: Option<CandidateVersions>,
    /// The side state as the ledger has it. Set when new rules or a lookup alter the alarms, so
    /// that the next entry reports the difference.
    pub(super) side_in_ledger: Option<SideState>,
}

/// The etcd versions that may apply the next entry.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct CandidateVersions {
    /// The version whose rules are in the settings.
    pub(super) first: Version,
    /// One version for each other set of rules.
    pub(super) others: Vec<(Version, Rules)>,
}

#[derive(Clone, Debug, PartialEq)]
struct KeyCount {
    ranges: RangeSet,
    count: usize,
}

/// See [`PrimaryState::side_state`].
#[derive(Clone, Debug, PartialEq)]
pub(super) struct SideState {
    pub(super) stale_user_changes: u64,
    pub(super) alarms: Alarms,
}

impl PrimaryState {
    /// An empty state at `position`, to be filled with the `restore_` functions.
    pub fn new(settings: ResolverSettings, position: Position) -> Self {
        Self {
            settings,
            position,
            keys: BTreeMap::new(),
            counted: None,
            removed: None,
            leased_keys: 0,
            leases: BTreeMap::new(),
            reputs: BTreeMap::new(),
            auth: AuthState::default(),
            stale_users: StaleUserTracker::default(),
            alarms: Alarms::default(),
            candidate_versions: None,
            side_in_ledger: None,
        }
    }

    /// Creates the lease or updates its TTL. Attached keys are kept. Restore all leases before the
    /// first key.
    pub fn restore_lease(&mut self, id: LeaseId, ttl: i64) {
        self.leases.entry(id).or_default().ttl = ttl;
    }

    /// Sets the minimum TTL in seconds, for existing and future leases. Returns the leases whose
    /// TTL was raised.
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

    /// Sets the TTL of a lease. Returns the lease, or nothing if it does not exist.
    pub fn set_lease_ttl(&mut self, id: LeaseId, ttl: i64) -> Vec<(LeaseId, i64)> {
        let Some(lease) = self.leases.get_mut(&id) else {
            return Vec::new();
        };
        lease.ttl = ttl;
        vec![(id, ttl)]
    }

    /// Fills a state that has only its leases. With sorted keys, this is several times faster than
    /// [`Self::restore_key`] for each.
    pub(crate) fn restore_all_keys<'a>(&mut self, keys: impl Iterator<Item = (&'a [u8], KeyMeta)>) {
        debug_assert!(self.keys.is_empty() && self.counted.is_none());
        self.keys = keys.map(|(key, meta)| (key.into(), meta)).collect();
        for (key, meta) in self.keys.iter().filter(|(_, meta)| meta.lease != LeaseId(0)) {
            self.leased_keys += 1;
            if let Some(lease) = self.leases.get_mut(&meta.lease) {
                lease.keys.insert(key.clone());
            }
        }
    }

    /// Records that `revision`, which is above the compact revision, deleted and re-put `key`.
    pub fn restore_reput(&mut self, revision: Revision, key: &[u8]) {
        let keys = self.reputs.entry(revision).or_default();
        keys.insert(key.into());
    }

    /// Sets the users and roles at the state's position.
    pub fn restore_auth(&mut self, auth: AuthState) {
        self.auth = auth;
    }

    /// Adds an alarm that was active at the state's position.
    pub fn restore_alarm(&mut self, member: MemberId, kind: i32) {
        self.alarms.restore(member, kind);
    }

    /// Sets the settings at the state's position, which must have the same digest key.
    pub fn restore_settings(&mut self, settings: ResolverSettings) {
        self.settings = settings;
    }

    /// Sets the position. The caller must already have applied the changes up to it.
    pub fn restore_position(&mut self, position: Position) {
        self.position = position;
    }

    /// Switches to the rules of another version for the following entries. Some members restarted
    /// to run that version, and others may have run it earlier; a mixed cluster uses the rules of
    /// its lowest version.
    pub fn set_rules(&mut self, rules: Rules) {
        if self.settings.rules != rules {
            self.remember_side_in_ledger();
            self.settings.rules = rules;
            // A change of version implies that members restarted.
            self.alarms.member_started();
        }
    }

    /// Sets the candidate versions for the following entries. The rules of the first are used, and
    /// an entry resolves only if the others agree.
    pub fn set_candidate_versions(&mut self, releases: &[Version]) -> Result<(), UnknownVersion> {
        let Some((first, others)) = releases.split_first() else {
            return Ok(());
        };
        let rules = Rules::of(*first)?;
        let mut different: Vec<(Version, Rules)> = Vec::new();
        for other in others {
            let other_rules = Rules::of(*other)?;
            if other_rules != rules && different.iter().all(|(_, known)| *known != other_rules) {
                different.push((*other, other_rules));
            }
        }
        self.set_rules(rules);
        self.candidate_versions = Some(CandidateVersions { first: *first, others: different });
        Ok(())
    }

    /// Sets the number of voting members for the following entries.
    pub fn set_voters(&mut self, voters: usize) {
        self.settings.voters = voters;
    }

    pub fn position(&self) -> Position {
        self.position
    }

    pub fn settings(&self) -> &ResolverSettings {
        &self.settings
    }

    pub fn digest_key(&self) -> &DigestKey {
        &self.settings.digest_key
    }

    pub fn auth(&self) -> &AuthState {
        &self.auth
    }

    pub fn alarms(&self) -> &Alarms {
        &self.alarms
    }

    pub fn key(&self, key: &[u8]) -> Option<&KeyMeta> {
        self.keys.get(key)
    }

    /// All keys, in ascending order.
    pub fn keys(&self) -> impl ExactSizeIterator<Item = (&[u8], &KeyMeta)> {
        self.keys.iter().map(|(key, meta)| (key.as_ref(), meta))
    }

    /// The keys in `range`, in ascending order.
    pub fn keys_in(&self, range: &KeyRange) -> impl Iterator<Item = (&[u8], &KeyMeta)> {
        self.keys.range::<[u8], _>(range.bounds()).map(|(key, meta)| (key.as_ref(), meta))
    }

    /// Counts the keys in `ranges`, and keeps [`Self::counted_keys`] current from now on.
    pub fn count_keys_in(&mut self, ranges: RangeSet) {
        let count = ranges.iter().map(|range| self.keys_in(range).count()).sum();
        self.counted = Some(KeyCount { ranges, count });
    }

    pub fn counted_keys(&self) -> Option<usize> {
        self.counted.as_ref().map(|counted| counted.count)
    }

    /// The number of keys with a lease id.
    pub fn leased_keys(&self) -> usize {
        self.leased_keys
    }

    pub fn lease(&self, id: LeaseId) -> Option<&Lease> {
        self.leases.get(&id)
    }

    /// All leases, ordered by id.
    pub fn leases(&self) -> impl ExactSizeIterator<Item = (LeaseId, &Lease)> {
        self.leases.iter().map(|(id, lease)| (*id, lease))
    }

    /// The leases with an id above `id`, or all leases for `None`, ordered by id.
    pub fn leases_after(&self, id: Option<LeaseId>) -> impl Iterator<Item = (LeaseId, &Lease)> {
        let from = id.map_or(Bound::Unbounded, Bound::Excluded);
        let leases = self.leases.range((from, Bound::Unbounded));
        leases.map(|(id, lease)| (*id, lease))
    }

    /// The uncompacted revisions that deleted and re-put keys, with those keys. A compaction at
    /// exactly such a revision loses the keys on the primary (etcd issue 22376).
    pub fn reputs(&self) -> impl Iterator<Item = (Revision, impl Iterator<Item = &[u8]>)> {
        self.reputs.iter().map(|(revision, keys)| (*revision, keys.iter().map(AsRef::as_ref)))
    }

    /// The number of keys that `revision` deleted and re-put, and the first of them.
    pub(super) fn reput_at(&self, revision: Revision) -> Option<(usize, Bytes)> {
        let keys = self.reputs.get(&revision)?;
        let first = keys.first()?;
        Some((keys.len(), Bytes::copy_from_slice(first)))
    }

    pub(super) fn has_key_in(&self, range: &KeyRange) -> bool {
        self.keys_in(range).next().is_some()
    }

    /// Sets a key's metadata. The key is detached from any other lease, and attached to its new
    /// lease if that exists.
    pub fn restore_key(&mut self, key: &[u8], meta: KeyMeta) {
        let old = if let Some(slot) = self.keys.get_mut(key) {
            Some(std::mem::replace(slot, meta))
        } else {
            self.keys.insert(key.into(), meta);
            if let Some(KeyCount { ranges, count }) = &mut self.counted {
                *count += usize::from(ranges.contains(key));
            }
            None
        };
        self.leased_keys += usize::from(meta.lease != LeaseId(0));
        self.leased_keys -= usize::from(old.is_some_and(|old| old.lease != LeaseId(0)));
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

    /// Removes the keys in `range` and detaches them from their leases.
    pub(super) fn remove_keys(&mut self, range: &KeyRange) {
        let (start, end) = range.bounds();
        let bounds = (start.map(Box::from), end.map(Box::from));
        for (key, meta) in self.keys.extract_if::<_, (_, _)>(bounds, |_, _| true) {
            self.leased_keys -= usize::from(meta.lease != LeaseId(0));
            if let Some(KeyCount { ranges, count }) = &mut self.counted {
                *count -= usize::from(ranges.contains(&key));
            }
            if let Some(lease) = self.leases.get_mut(&meta.lease) {
                lease.keys.remove(&key);
            }
            if let Some(removed) = &mut self.removed {
                removed.insert(key, meta);
            }
        }
    }

    /// Starts a new list of the keys that are removed from now on. A change names only ranges.
    pub fn list_removed_keys(&mut self) {
        self.removed = Some(BTreeMap::new());
    }

    /// The listed keys, as they were before their removal.
    pub fn removed_keys(&self) -> impl Iterator<Item = (&[u8], &KeyMeta)> {
        let removed = self.removed.iter().flatten();
        removed.map(|(key, meta)| (&**key, meta))
    }

    /// Sets the compact revision and drops the `reputs` up to it, which no later compaction can
    /// hit.
    pub(super) fn compact(&mut self, revision: Revision) {
        self.position.compact_revision = revision;
        self.reputs = self.reputs.split_off(&Revision(revision.0.saturating_add(1)));
    }

    /// The parts of the state that entries change as a side effect. Compared before and after an
    /// entry, so that its change includes them.
    pub(super) fn side_state(&self) -> SideState {
        SideState { stale_user_changes: self.stale_users.changes(), alarms: self.alarms.clone() }
    }

    /// Call this before the side state changes between two entries.
    pub(super) fn remember_side_in_ledger(&mut self) {
        if self.side_in_ledger.is_none() {
            self.side_in_ledger = Some(self.side_state());
        }
    }

    fn detach(&mut self, lease: LeaseId, key: &[u8]) {
        if let Some(lease) = self.leases.get_mut(&lease) {
            lease.keys.remove(key);
        }
    }
}
