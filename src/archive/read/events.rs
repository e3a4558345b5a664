//! Applies the events of a watch to a state. Pure.
//!
//! An event is an effect, so no rules of an etcd version are needed. No event shows a lease: it
//! exists from its first key on, and counts as expired once a revision deletes all of its keys.

use std::collections::BTreeMap;

use itertools::Itertools as _;

use super::key_changes::RequestKind;
use crate::etcd::ids::{LeaseId, Revision};
use crate::etcd::pb::archivepb::LeaseTtl;
use crate::etcd::pb::storagepb::KeyValue;
use crate::etcd::range::KeyRange;
use crate::pipeline::resolve::{Change, PrimaryState, UNKNOWN_TTL};
use crate::snapshot::RevisionChanges;
use crate::text::Escape as _;

/// What the events of one revision do.
pub(super) struct Effect {
    pub(super) change: Change,
    /// A guess, because a watch does not show the request.
    pub(super) request: RequestKind,
}

/// Splits events that are in order into their revisions.
pub fn by_revision(events: &[KeyValue]) -> impl Iterator<Item = (Revision, &[KeyValue])> {
    let revisions = events.chunk_by(|one, next| one.mod_revision == next.mod_revision);
    revisions.map(|events| (Revision(events[0].mod_revision), events))
}

/// The events that a watch would have delivered for a revision in a database's history.
pub(in crate::archive) fn events_of(changes: RevisionChanges) -> Vec<KeyValue> {
    let events = changes.keys.into_iter().map(|(key, version)| {
        let deletion = KeyValue {
            key,
            mod_revision: changes.revision.0,
            ..KeyValue::default()
        };
        match version {
            Some(version) => KeyValue {
                create_revision: version.created.0,
                version: version.version,
                value: version.value,
                lease: version.lease.0,
                ..deletion
            },
            None => deletion,
        }
    });
    events.collect()
}

/// Fails if the events show that an earlier one was lost.
pub(super) fn check_continues(state: &PrimaryState, change: &Change) -> Result<(), String> {
    match state.first_discontinuous_put(change) {
        Some(key) => Err(format!(
            "the watch has missed a change of {}",
            key.in_quotes()
        )),
        None => Ok(()),
    }
}

pub(super) fn effect(state: &PrimaryState, events: &[KeyValue], ttls: &[LeaseTtl]) -> Effect {
    let mut change = Change::of_events(events, state.digest_key());
    let deleted = change.deletes.iter().flat_map(|range| state.keys_in(range));
    let deleted = deleted.collect_vec();
    let mut lost_keys = BTreeMap::<LeaseId, usize>::new();
    for (_, meta) in &deleted {
        *lost_keys.entry(meta.lease).or_default() += 1;
    }
    let is_emptied = |id: LeaseId| {
        state
            .lease(id)
            .is_some_and(|lease| lost_keys.get(&id) == Some(&lease.keys().len()))
    };
    let emptied = lost_keys
        .keys()
        .copied()
        .filter(|id| is_emptied(*id))
        .collect_vec();
    let is_lease_end = change.puts.is_empty() && lost_keys.len() == 1 && emptied.len() == 1;
    change.deletes = state.ranges_of(deleted.into_iter().map(|(key, _)| key));
    change
        .leases
        .extend(emptied.into_iter().map(|id| (id, None)));
    for (key, row) in &change.puts {
        change.deletes.remove(&KeyRange::single(key));
        let id = row.meta.lease;
        if id.0 != 0 {
            let recorded = ttls
                .iter()
                .find(|ttl| ttl.id == id.0)
                .map(|ttl| ttl.seconds);
            let known = state.lease(id).map(|lease| lease.ttl());
            change
                .leases
                .insert(id, Some(recorded.or(known).unwrap_or(UNKNOWN_TTL)));
        }
    }
    let request = match is_lease_end {
        true => RequestKind::LeaseEnd,
        false => RequestKind::of_deletions(&change),
    };
    Effect { change, request }
}
