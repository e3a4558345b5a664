//! Decides which leases the watch source queries on the primary, and turns the responses into
//! changes. Pure.
//!
//! An event carries the key's lease id, but grants, TTLs and revocations produce no events. An id
//! can be granted again with a different TTL, though only after the lease has lost all its keys.

use std::collections::{BTreeMap, BTreeSet};

use etcd_syncer_base::etcd::ids::LeaseId;

use super::events::RevisionEvents;
use super::packed_keys::PackedKeys;
pub use etcd_syncer_model::pipeline::resolve::UNKNOWN_TTL;
use etcd_syncer_model::pipeline::resolve::{Change, Lease, PrimaryState};

/// How many known leases without keys one poll queries again.
const KEYLESS_MAX: usize = 1_000;

/// Granted TTLs in seconds; `None` for a lease that has expired or was revoked.
pub type Ttls = BTreeMap<LeaseId, Option<i64>>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KnownLease {
    pub ttl: i64,
    /// The number of attached keys.
    pub keys: usize,
}

impl From<&Lease> for KnownLease {
    fn from(lease: &Lease) -> Self {
        Self { ttl: lease.ttl(), keys: lease.keys().len() }
    }
}

pub type KnownLeases = BTreeMap<LeaseId, KnownLease>;

pub fn known_in(state: &PrimaryState) -> KnownLeases {
    let leases = state.leases();
    leases.map(|(id, lease)| (id, lease.into())).collect()
}

pub(super) fn is_keyless(known: &KnownLeases, id: LeaseId) -> bool {
    known.get(&id).is_none_or(|lease| lease.keys == 0)
}

/// Returns the leases that may have no keys at some point in these revisions, and so may be new,
/// gone, or granted again with a different TTL.
pub(super) fn possibly_keyless(
    keys: &PackedKeys,
    leases: &KnownLeases,
    revisions: &[RevisionEvents],
) -> Vec<LeaseId> {
    let mut lost = BTreeMap::<LeaseId, usize>::new();
    for event in revisions.iter().flat_map(|group| &group.events) {
        lost.entry(LeaseId(event.lease)).or_default();
        if let Some(known) = keys.get(&event.key).filter(|known| known.lease.0 != event.lease) {
            *lost.entry(known.lease).or_default() += 1;
        }
    }
    lost.retain(|id, lost| id.0 != 0 && leases.get(id).is_none_or(|lease| lease.keys <= *lost));
    lost.into_keys().collect()
}

/// Returns the leases to query, given the primary's lease list. A lease that is missing from the
/// list is queried too, because a lagging member may have served the list.
pub fn to_poll(known: &KnownLeases, listed: &[LeaseId]) -> Vec<LeaseId> {
    let mut unknown: BTreeSet<LeaseId> = listed.iter().copied().collect();
    let mut to_query = Vec::new();
    let mut keyless = Vec::new();
    for (&id, lease) in known {
        let is_listed = unknown.remove(&id);
        let has_keys = lease.keys > 0;
        if lease.ttl == UNKNOWN_TTL || !(is_listed || has_keys) {
            to_query.push(id);
        } else if !has_keys {
            keyless.push(id);
        }
    }
    to_query.extend(keyless.into_iter().take(KEYLESS_MAX).chain(unknown));
    to_query
}

/// Returns the changes that a poll has found. A lease with keys is removed only by the events that
/// delete its keys.
pub fn change_from_poll(known: &KnownLeases, mut leases: Ttls) -> Change {
    leases.retain(|id, ttl| {
        let old = known.get(id).map(|lease| lease.ttl);
        old != *ttl && (is_keyless(known, *id) || (old == Some(UNKNOWN_TTL) && ttl.is_some()))
    });
    Change { leases, ..Change::default() }
}
