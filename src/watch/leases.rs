//! Which leases to ask the primary about, and how the answers change the state. Pure.
//!
//! Events name a key's lease, but no grant, TTL or revoke. An id can be granted again with another
//! TTL, though only after it has lost all its keys.

use std::collections::{BTreeMap, BTreeSet};

use super::events::Revised;
use crate::etcd::ids::LeaseId;
use crate::pipeline::resolve::{Change, Lease, PrimaryState};

/// Seconds for a lease whose TTL the primary has not told. Few clients choose this number, so the
/// ledger needs no other mark for the leases to ask about again.
pub const UNKNOWN_TTL: i64 = 61;
/// Known leases without keys whose TTL one poll asks for again.
const KEYLESS_MAX: usize = 1_000;

/// Granted TTLs in seconds; None for a lease that has ended.
pub type Ttls = BTreeMap<LeaseId, Option<i64>>;

pub(super) fn is_keyless(state: &PrimaryState, id: LeaseId) -> bool {
    state.lease(id).is_none_or(|lease| lease.keys().len() == 0)
}

/// The leases that may be without keys at some point of these revisions.
pub(super) fn in_doubt(state: &PrimaryState, revisions: &[Revised]) -> Vec<LeaseId> {
    let mut lost = BTreeMap::<LeaseId, usize>::new();
    for event in revisions.iter().flat_map(|revised| &revised.events) {
        lost.entry(LeaseId(event.lease)).or_default();
        if let Some(known) = state
            .key(&event.key)
            .filter(|known| known.lease.0 != event.lease)
        {
            *lost.entry(known.lease).or_default() += 1;
        }
    }
    lost.retain(|id, lost| {
        id.0 != 0
            && state
                .lease(*id)
                .is_none_or(|lease| lease.keys().len() <= *lost)
    });
    lost.into_keys().collect()
}

/// The leases to ask about after a list. A missing one is confirmed, as the member may lag.
#[must_use]
pub fn to_poll(state: &PrimaryState, listed: &[LeaseId]) -> Vec<LeaseId> {
    let mut unknown: BTreeSet<LeaseId> = listed.iter().copied().collect();
    let (mut asked, mut keyless) = (Vec::new(), Vec::new());
    for (id, lease) in state.leases() {
        let (is_listed, has_keys) = (unknown.remove(&id), lease.keys().len() > 0);
        if lease.ttl() == UNKNOWN_TTL || !(is_listed || has_keys) {
            asked.push(id);
        } else if !has_keys {
            keyless.push(id);
        }
    }
    asked.extend(keyless.into_iter().take(KEYLESS_MAX).chain(unknown));
    asked
}

/// The news in a poll's answers. A lease with keys ends by the events that delete them.
#[must_use]
pub fn polled(state: &PrimaryState, mut leases: Ttls) -> Change {
    leases.retain(|id, ttl| {
        let known = state.lease(*id).map(Lease::ttl);
        known != *ttl && (is_keyless(state, *id) || (known == Some(UNKNOWN_TTL) && ttl.is_some()))
    });
    Change {
        leases,
        ..Change::default()
    }
}
